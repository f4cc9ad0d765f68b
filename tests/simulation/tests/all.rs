//! The fixed seeds that every change must pass, the stress test, and the command line.

use std::{ops::Range, process::Command};

use dchan_simulation::{
    Coverage, Report, intervene, misbehave, operate, replicate, restore, simulate, stress, sweep,
    take_turns,
};

/// These seeds always run.
const SEEDS: Range<u64> = 0..60;
/// A change of the code changes what each seed does, so a rare goal of the coverage can take some of these as well.
const SPARE_SEEDS: Range<u64> = 60..300;
/// So do these, most of which have subjects.
const SUBJECT_SEEDS: Range<u64> = 2000..2012;
/// These seeds always run with the operator's scenario.
const OPERATOR_SEEDS: Range<u64> = 10_000..10_020;
/// These seeds always run with the scenario of replicated queues. Their plans include a recovery, which is rare.
const REPLICATED_SEEDS: Range<u64> = 174..190;
/// So do these, in which disks fill up or are rolled back. Without them, most spare seeds would have to run.
const DISK_SEEDS: Range<u64> = 7..23;
/// So do these, of which three get as far as a recovery.
const RECOVERY_SEEDS: Range<u64> = 4_200_005..4_200_014;
/// So does this one, in which pushes find no leader.
const LEADERLESS_SEEDS: Range<u64> = 860_019..860_020;
/// So do these, most of which have the short lease, or founders with leases of both lengths.
const LEASE_SEEDS: Range<u64> = 3000..3012;
/// These seeds always run with the scenario of restored volumes.
const RESTORE_SEEDS: Range<u64> = 0..20;
/// These seeds always run with the scenario of bad applications.
const APPLICATION_SEEDS: Range<u64> = 0..5;
/// Here only the memory of the leader holds large jobs back. In most seeds, another limit is reached first.
const LARGE_JOB_SEEDS: Range<u64> = 23..24;
/// These seeds always run with the scenario of incidents.
const INCIDENT_SEEDS: Range<u64> = 0..6;
/// These seeds always run with the scenario of light senders.
const LIGHT_SENDER_SEEDS: Range<u64> = 10..18;

#[test]
fn fixed_seeds_keep_all_promises_and_reach_all_goals() {
    let mut coverage = run(SEEDS, simulate);
    coverage.add(&run(SUBJECT_SEEDS, simulate));
    coverage.add(&run(OPERATOR_SEEDS, operate));
    coverage.add(&run(REPLICATED_SEEDS, replicate));
    coverage.add(&run(DISK_SEEDS, replicate));
    coverage.add(&run(RECOVERY_SEEDS, replicate));
    coverage.add(&run(LEADERLESS_SEEDS, replicate));
    coverage.add(&run(LEASE_SEEDS, replicate));
    coverage.add(&run(RESTORE_SEEDS, restore));
    for first in SPARE_SEEDS.step_by(10) {
        if !coverage.unreached().is_empty() {
            eprintln!("spare seeds from {first} on, for {:?}", coverage.unreached());
            coverage.add(&run(first..first + 10, simulate));
            coverage.add(&run(first..first + 4, replicate));
            coverage.add(&run(first..first + 4, restore));
        }
    }
    assert_eq!(coverage.unreached(), [""; 0], "extend the program:\n{coverage}");
}

#[test]
fn bad_applications_harm_no_other_job() {
    run(APPLICATION_SEEDS, misbehave);
    run(LARGE_JOB_SEEDS, misbehave);
}

#[test]
fn selections_change_the_jobs_that_match_and_no_others() {
    run(INCIDENT_SEEDS, intervene);
}

#[test]
fn light_senders_are_neither_refused_nor_delayed() {
    run(LIGHT_SENDER_SEEDS, take_turns);
}

fn run(seeds: Range<u64>, scenario: fn(u64) -> Report) -> Coverage {
    let mut failures = Vec::new();
    let coverage = sweep(seeds, 2, scenario, |seed, report| {
        failures.extend(report.failures.iter().map(|failure| format!("seed {seed}: {failure}")));
    });
    let replay = "cargo run --profile simulation -p dchan-simulation -- [--operator | --replicated | --restores | --applications | --incidents | --light-senders] --replay SEED";
    assert!(failures.is_empty(), "{failures:#?}\n`{replay}` shows a history");
    coverage
}

#[test]
fn a_seed_repeats() {
    let reports = || {
        [1000, 1001, 1002, 2000]
            .into_iter()
            .map(simulate)
            .chain((1000..1002).map(replicate))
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
