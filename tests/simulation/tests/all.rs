//! The fixed seeds that every change must pass, the stress test, and the command line.

use std::{ops::Range, process::Command};

use dchan_simulation::{
    Coverage, Report, intervene, migrate, misbehave, operate, publish, replicate, restore,
    simulate, stream, stress, sweep, take_turns,
};

// The seeds of the first two scenarios are chosen so that most goals of the coverage are reached by two of them. From 2000
// on, plans have subjects and all kinds of leases.
const MIXED_SEEDS: [u64; 19] = [
    2000, 2003, 2006, 2007, 2009, 2015, 2026, 2030, 2038, 2039, 2045, 2048, 6012, 8_102_009,
    8_102_013, 8_102_033, 8_102_081, 8_102_101, 8_102_164,
];
const REPLICATED_SEEDS: [u64; 16] = [
    3006, 3018, 3021, 3023, 3026, 3030, 3031, 3032, 3033, 3037, 3042, 3044, 3045, 3046, 6012,
    8_110_249,
];
const OPERATOR_SEEDS: Range<u64> = 10_000..10_008;
const RESTORE_SEEDS: Range<u64> = 8..16;
const MOVE_SEEDS: Range<u64> = 2001..2006;
const STREAM_SEEDS: [u64; 9] = [2000, 2001, 2002, 2003, 2004, 2005, 2006, 2007, 6011];
const SUBJECT_SEEDS: Range<u64> = 2000..2024;
/// A change of the code changes what each seed does, so a rare goal of the coverage can take some of these as well.
const SPARE_SEEDS: Range<u64> = 5000..5400;

/// Seed 3 spreads its large jobs over 30 queues, so that the share of a single queue is not the limit.
const APPLICATION_SEEDS: Range<u64> = 0..4;
const INCIDENT_SEEDS: Range<u64> = 0..3;
const LIGHT_SENDER_SEEDS: Range<u64> = 10..18;

#[test]
fn fixed_seeds_keep_all_promises_and_reach_all_goals() {
    let mut coverage = run(MIXED_SEEDS, simulate);
    coverage.add(&run(REPLICATED_SEEDS, replicate));
    coverage.add(&run(OPERATOR_SEEDS, operate));
    coverage.add(&run(RESTORE_SEEDS, restore));
    coverage.add(&run(MOVE_SEEDS, migrate));
    coverage.add(&run(STREAM_SEEDS, stream));
    coverage.add(&run(SUBJECT_SEEDS, publish));

    for first in SPARE_SEEDS.step_by(2) {
        let Some(goal) = coverage.unreached().first().map(|goal| goal.to_string()) else {
            break;
        };
        eprintln!("spare seeds from {first} on, for {goal:?}");
        for scenario in scenarios_for(&goal) {
            coverage.add(&run(first..first + 2, scenario));
        }
    }
    assert_eq!(coverage.unreached(), [""; 0], "extend the program:\n{coverage}");
}

#[test]
fn bad_applications_harm_no_other_job() {
    run(APPLICATION_SEEDS, misbehave);
}

#[test]
fn selections_change_the_jobs_that_match_and_no_others() {
    run(INCIDENT_SEEDS, intervene);
}

#[test]
fn light_senders_are_neither_refused_nor_delayed() {
    run(LIGHT_SENDER_SEEDS, take_turns);
}

/// Returns the scenarios that are most likely to reach a goal of the coverage.
fn scenarios_for(goal: &str) -> Vec<fn(u64) -> Report> {
    match goal.split_once(':') {
        Some(("restores", _)) => vec![restore],
        Some(("move", _)) => vec![migrate],
        Some(("stream" | "private channel" | "call", _)) => vec![stream],
        Some(("subjects", _) | ("fault", " Suspend")) => vec![publish],
        Some(("founders", _)) => vec![operate],
        Some(("replicated" | "overload" | "task" | "topic" | "outbox" | "batch", _)) => {
            vec![replicate]
        }
        _ => vec![simulate, replicate],
    }
}

fn run(
    seeds: impl IntoIterator<Item = u64, IntoIter: Send>,
    scenario: fn(u64) -> Report,
) -> Coverage {
    let mut failures = Vec::new();
    let coverage = sweep(seeds.into_iter(), 2, scenario, |seed, report| {
        failures.extend(report.failures.iter().map(|failure| format!("seed {seed}: {failure}")));
    });
    let replay = "cargo run --profile simulation -p dchan-simulation -- [--operator | --replicated | --restores | --applications | --incidents | --light-senders | --moves | --streams | --subjects] --replay SEED";
    assert!(failures.is_empty(), "{failures:#?}\n`{replay}` shows a history");
    coverage
}

#[test]
fn a_seed_repeats() {
    let reports = || {
        let mixed = [1000, 1001, 2000].map(simulate);
        mixed.into_iter().chain([1000, 1001].map(replicate)).chain([
            migrate(1000),
            stream(1000),
            publish(1000),
        ])
    };
    let fingerprints = || reports().map(|report| report.fingerprint()).collect::<Vec<_>>();
    let first = fingerprints();
    assert_eq!(fingerprints(), first, "see the rules in `dchan_core::internal::environment`");
    assert_ne!(first[0], first[1]);
}

#[test]
fn all_features_keep_their_promises_on_several_threads() {
    for seed in 0..2 {
        let report: Report = stress(seed);
        assert!(report.failures.is_empty(), "{report}");
    }
}

#[test]
fn options_that_would_have_no_effect_are_refused() {
    for args in [
        "--replay 1 --coverage",
        "--replay 1 --from 3",
        "--replay 1 --max-failures 1",
        "--replay 1 --threads 1",
        "--replay 1 --moves --restores",
        "--seeds 1 --log info",
        "--seeds 1 --max-failures 0",
        "--seeds 1 --threads 0",
        "--seeds 3 --from 18446744073709551614",
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dchan-simulation"));
        let output = command.args(args.split(' ')).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{args}");
    }
}
