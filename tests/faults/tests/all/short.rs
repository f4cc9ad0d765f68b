//! Every scenario, in its short form: over the network in memory where that will do, and over one of the
//! others, by turns. `cargo run --release -p dchan-faults -- --full` plays all over all.

use dchan_conformance::{cluster::Kind, seed};
use dchan_faults::{Form, Needs, Play, Scenario};
use dchan_test_support::allows_many_files;

const PROGRAM: &str = env!("CARGO_BIN_EXE_dchan-faults");

#[test]
fn nodes_are_killed() {
    play(Needs::Processes, 3);
}

#[test]
fn networks_are_parted() {
    // They wait for the most part, but the proxies of each take about a hundred sockets.
    let at_once = if allows_many_files() { 6 } else { 1 };
    play(Needs::Network, at_once);
}

fn play(needs: Needs, at_once: usize) {
    dchan_faults::log("dchan_faults=warn");
    let scenarios = Scenario::all().into_iter().filter(|scenario| scenario.needs() == needs);
    let by_turns = [Kind::Grpc, Kind::Quic].into_iter().cycle();
    let form = &Form::short(PROGRAM);
    println!("repeat with {}={}", seed::VARIABLE, form.seed);
    let plays = scenarios.zip(by_turns).flat_map(move |(scenario, kind)| {
        let overs = [Kind::Memory, kind].into_iter().filter_map(move |kind| scenario.over(kind));
        overs.map(move |over| Play { scenario, over, form: form.clone() })
    });
    let table = dchan_faults::play(plays, at_once);
    println!("{table}");
    assert_eq!(table.failures(), [] as [String; 0]);
}
