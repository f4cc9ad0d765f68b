//! Broken transports.

mod beast;
mod causes;
mod halves;
mod harmful;
mod per_frame;

use std::sync::Arc;

use async_trait::async_trait;
use beast::{Beast, Broken};
use dchan_conformance::{
    cluster::{Cluster, Kind, calls_keep_their_order},
    rule::{self, Outcome},
    tcp::TcpTransport,
    transport::{Breakable, Held, RULES, TransportFixture},
};
use dchan_core::{Addr, Frame, FrameBatch, LaneId, MemoryNetwork, Received, Transport};
use halves::GARBAGE;
use harmful::{Harm, Harmful};

use crate::zoo::table::{Row, Table};

/// Which rules are about what each of them does.
const ZOO: &[Row<Beast>] = &[
    (Beast::SwapsFrames, &["t_ord_1"]),
    (Beast::RepeatsFrames, &["t_once_1", "t_ord_1"]),
    (Beast::LosesFrames, &["t_once_1", "t_ord_1", "t_close_1"]),
    (Beast::CutsPayloads, &["t_whole_1"]),
    (Beast::MergesFrames, &["t_whole_1"]),
    (Beast::ForgetsLast, &["t_whole_1"]),
    (Beast::SwallowsTooLarge, &["t_whole_2"]),
    (Beast::MixesLanes, &["t_lanes_1"]),
    (Beast::SharesOneLock, &["t_duplex_1", "t_back_2"]),
    (Beast::TakesFromTheMiddle, &["t_batch_1"]),
    (Beast::TakesNothing, &["t_batch_1"]),
    (Beast::LosesDroppedSends, &["t_cancel_1"]),
    (Beast::ForgetsDroppedSendsInClose, &["t_close_1"]),
    (Beast::IsAlwaysFlushed, &["t_flush_1"]),
    (Beast::LosesDroppedReceives, &["t_cancel_2"]),
    (Beast::HoldsBack, &["t_flush_1", "t_close_1"]),
    (Beast::KeepsLoneFrames, &["t_flush_1"]),
    (Beast::SendsFromATaskPerFrame, &["t_ord_1", "t_back_1"]),
    (Beast::BuffersWithoutEnd, &["t_back_1"]),
    (Beast::GivesUpWaitingSends, &["t_back_1"]),
    (Beast::SpeaksAfterTheEnd, &["t_close_2"]),
    (Beast::EndsBothWays, &["t_close_3"]),
    (Beast::HangsInClose, &["t_close_1"]),
    (Beast::HidesBreaks, &["t_abort_1", "t_abort_2", "t_break_1"]),
    (Beast::KeepsHalvesAlive, &["t_abort_1", "t_abort_2"]),
    (Beast::TakesAnyBytes, &["t_malformed_1"]),
    (Beast::KeepsTheRefused, &["t_malformed_1"]),
    (Beast::LeavesTasks, &["t_tidy_1"]),
    (Beast::LeavesTasksOfFailedDials, &["t_tidy_1"]),
    (Beast::LeavesTasksOfTheRefused, &["t_tidy_1"]),
    (Beast::NamesOtherErrors, &["t_dial_1", "t_listen_2"]),
    (Beast::DialsOneByOne, &["t_dial_2"]),
    (Beast::DialsOnWhenDropped, &["t_dial_3"]),
    (Beast::KeepsPortZero, &["t_listen_1"]),
    (Beast::ListensForEver, &["t_listen_3"]),
    (Beast::AcceptsOneByOne, &["t_accept_1"]),
    (Beast::KeepsTheUnready, &["t_accept_2"]),
    (Beast::LosesDroppedAccepts, &["t_cancel_3"]),
    (Beast::MistakesPeers, &["t_peer_1"]),
];

#[test]
#[ignore = "tries every rule of the table on everybody: some minutes"]
fn teeth() {
    let table = Table::new("transport", &names(), ZOO, run);
    println!("{table}");
    let differences = table.differences(&Table::checked_in("transport", &names()));
    assert!(differences.is_empty(), "not as in tests/tests/zoo/README.md: {differences:#?}");
}

#[test]
fn the_table_shows_each_caught_by_the_rules_about_it() {
    Table::checked_in("transport", &names()).bites(ZOO);
}

#[tokio::test(start_paused = true)]
async fn every_broken_transport_is_caught_by_the_rules_about_it() {
    let mut escaped = Vec::new();
    for (beast, about) in ZOO {
        for rule in *about {
            if run(rule, *beast).await.is_ok() {
                escaped.push((rule, beast));
            }
        }
    }
    assert!(escaped.is_empty(), "rules that pass although they are broken: {escaped:?}");
}

/// Nodes notice frames that are missing or out of order. So this takes a transport that knows what is in them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_out_of_order_over_a_transport_that_swaps_messages() {
    let real = Arc::new(Broken::new(Beast::SwapsMessages, Arc::new(TcpTransport)));
    let cluster = Cluster::with_seed(Kind::Tcp, real, rule::seed());
    let failure = calls_keep_their_order(&cluster).await.unwrap_err().to_string();
    assert!(failure.contains("was run after"), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn the_same_without_a_fault_passes() {
    for rule in names() {
        if let Err(failure) = run(rule, Beast::Tame).await {
            panic!("{failure}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fixture_whose_strangers_prove_nothing_is_told_so() {
    for strangers in [Strangers::HangUp, Strangers::None] {
        let checked = run_with("t_malformed_1", Beast::TakesAnyBytes, strangers).await;
        let failure = checked.expect_err("nothing was tested").to_string();
        assert!(failure.contains("garble"), "{strangers:?}: {failure}");
    }
}

/// The columns of the table: the rules that are about one of [`ZOO`]. Those in [`causes`] cover the rest.
fn names() -> Vec<&'static str> {
    let is_targeted = |name: &&str| ZOO.iter().any(|(_, about)| about.contains(name));
    RULES.iter().map(|rule| rule.name).filter(is_targeted).collect()
}

async fn run(name: &'static str, beast: Beast) -> Outcome {
    run_with(name, beast, Strangers::Stay).await
}

async fn run_with(name: &'static str, beast: Beast, strangers: Strangers) -> Outcome {
    let rule = RULES.iter().find(|rule| rule.name == name).expect("a rule of that name");
    let seed = rule::seed();
    let fixture =
        Cage { network: MemoryNetwork::new(fastrand::u64(..)), beast, harm: None, strangers };
    rule.check(seed, &fixture).await
}

/// A broken transport over a fresh in-memory network.
struct Cage {
    network: MemoryNetwork,
    beast: Beast,
    harm: Option<Harm>,
    strangers: Strangers,
}

/// What those do who send bytes that are no frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Strangers {
    /// They stay until the listener's side ends the connection, as they should.
    Stay,
    /// They are gone before they are accepted.
    HangUp,
    /// There are none.
    None,
}

fn addr(text: &str) -> Addr {
    text.parse().expect("an address")
}

#[async_trait]
impl TransportFixture for Cage {
    fn transport(&self) -> Arc<dyn Transport> {
        let broken = Arc::new(Broken::new(self.beast, self.network.transport(&addr("dialler:1"))));
        match self.harm {
            Some(harm) => Arc::new(Harmful::new(harm, broken)),
            None => broken,
        }
    }

    fn listen_at(&self) -> Addr {
        addr("listener:0")
    }

    async fn dead(&self) -> Held {
        Held::new(addr("nobody:1"), ())
    }

    async fn black_hole(&self) -> Held {
        let hole = addr("hole:1");
        self.network.partition(&addr("dialler:1"), &hole);
        Held::new(hole, ())
    }

    async fn breakable(&self, to: &Addr) -> Breakable {
        let (network, from, to) = (self.network.clone(), addr("dialler:1"), to.clone());
        Breakable { addr: to.clone(), cut: Box::new(move || network.cut(&from, &to)) }
    }

    async fn garble(&self, to: &Addr, nth: usize) -> bool {
        if nth > 0 || self.strangers == Strangers::None {
            return false;
        }
        let stranger = self.network.transport(&addr("stranger:1"));
        let mut connection = stranger.dial(to).await.expect("the listener is there");
        let mut batch = FrameBatch::new();
        batch.push(Frame::new(LaneId::FIRST, GARBAGE.into()));
        connection.sink.send(&mut batch).await.expect("room for one frame");
        if self.strangers == Strangers::HangUp {
            return true;
        }
        connection.sink.close().await.expect("nobody broke it");
        tokio::spawn(async move {
            while let Ok(Received::Frames) = connection.stream.recv(&mut batch).await {}
        });
        true
    }
}
