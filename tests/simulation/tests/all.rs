//! The fixed seeds that every change must pass, and the stress test.

use dchan_simulation::{Report, simulate, stress, sweep};

/// Together, these seeds reach every goal of the coverage.
const SEEDS: std::ops::Range<u64> = 0..60;

#[test]
fn fixed_seeds_keep_all_promises_and_reach_all_goals() {
    let mut failures = Vec::new();
    let coverage = sweep(SEEDS, 2, simulate, |seed, report| {
        failures.extend(report.failures.iter().map(|failure| format!("seed {seed}: {failure}")));
    });
    let replay = "cargo run --profile simulation -p dchan-simulation -- --replay SEED";
    assert!(failures.is_empty(), "{failures:#?}\n`{replay}` shows a history");
    assert_eq!(coverage.unreached(), [""; 0], "extend the seeds or the program:\n{coverage}");
}

#[test]
fn a_seed_repeats() {
    let fingerprints = || (1000..1004).map(|seed| simulate(seed).fingerprint()).collect::<Vec<_>>();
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
