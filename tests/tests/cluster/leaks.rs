//! Nothing grows. Rounds in which channels are opened, used, cut, cancelled and closed, and a node comes
//! and goes, leave tasks, file descriptors and heap as they were.
//!
//! It takes some seconds; `DCHAN_SOAK_SECS` makes it run for so long.

mod world;

use std::{env, sync::Arc, thread, time::Duration};

use dchan_conformance::{
    alone,
    cluster::{Cluster, Kind, Usage, until},
    tcp::TcpTransport,
};
use dchan_transport_grpc::GrpcTransport;
use dchan_transport_quic::QuicTransport;
use tokio::runtime::{Builder, Runtime};

use self::world::World;
use super::HEAP;

/// Rounds after which everything has the size that it will have.
const WARM_UP: usize = 3;

/// Bytes of heap that may be there at the end of one round and not of another. A leak of a few bytes a
/// round is more than that, over the rounds. QUIC's tables double now and then, to be as large as the most
/// that was in them: there it is a connection that would be noticed, which has megabytes.
fn slack(kind: Kind) -> usize {
    if kind == Kind::Quic { 64 << 10 } else { 2048 }
}

#[test]
fn nothing_grows() {
    if let Some(name) = alone::role() {
        return soak_over(&name);
    }
    let run =
        |name| thread::spawn(move || alone::run("cluster::leaks::nothing_grows", name).unwrap());
    for run in ["memory", "tcp", "grpc", "quic"].map(run) {
        println!("{}", run.join().unwrap());
    }
}

fn soak_over(name: &str) {
    let threads = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (runtime, cluster): (Runtime, Cluster) = match name {
        "memory" => (
            Builder::new_current_thread().enable_all().start_paused(true).build().unwrap(),
            Cluster::new(Kind::Memory, Arc::new(TcpTransport)),
        ),
        "tcp" => (threads(), Cluster::new(Kind::Tcp, Arc::new(TcpTransport))),
        "grpc" => (threads(), Cluster::new(Kind::Grpc, Arc::new(GrpcTransport::new()))),
        "quic" => (threads(), Cluster::new(Kind::Quic, Arc::new(QuicTransport::new()))),
        _ => panic!("there is no transport {name}"),
    };
    let secs = env::var("DCHAN_SOAK_SECS").ok();
    let secs = secs.map_or(0, |secs| secs.parse().expect("a number of seconds"));
    runtime.block_on(soak(cluster, Duration::from_secs(secs)));
}

/// What is used at the end of a round.
#[derive(Clone, Copy, Debug)]
struct Sample {
    usage: Usage,
    heap: usize,
}

async fn soak(cluster: Cluster, time: Duration) {
    #[allow(clippy::disallowed_methods, reason = "a soak lasts for so long in real time")]
    let started = std::time::Instant::now();
    let (kind, mut samples) = (cluster.kind, Vec::with_capacity(1 << 16));
    println!("{kind:?}, DCHAN_SEED={}", cluster.seed);
    let mut world = World::new(cluster).await;
    let (mut from, mut rounds) = (WARM_UP, kind.scale(40, 6) as usize);
    let most = 4 * rounds;
    // What has grown may only have got its size late, as other tests take the processors. A leak grows on, and the more
    // rounds there are, the more it is.
    loop {
        while samples.len() < from + rounds || started.elapsed() < time {
            world.round(samples.len() as u64).await;
            world.rest().await;
            samples.push(Sample { usage: Usage::now(), heap: HEAP.allocated() });
        }
        if rounds == most || !has_grown(kind, &samples[from..]) {
            break;
        }
        (from, rounds) = (samples.len(), 2 * rounds);
    }
    world.end().await;
    until("no task is left", || Usage::now().tasks == 0).await;
    judge(kind, &samples[from..]);
}

/// The least of what was used in the beginning, and in the end: it is there for good.
fn least<T: Ord>(samples: &[Sample], of: fn(&Sample) -> T) -> [T; 2] {
    let third = samples.len() / 3;
    [&samples[..third], &samples[samples.len() - third..]]
        .map(|samples| samples.iter().map(of).min().unwrap())
}

/// The heap in the beginning and in the end, and open files.
fn compare(samples: &[Sample]) -> ([usize; 2], [Option<usize>; 2]) {
    (least(samples, |sample| sample.heap), least(samples, |sample| sample.usage.files))
}

fn has_grown(kind: Kind, samples: &[Sample]) -> bool {
    let ([before, after], [open, still_open]) = compare(samples);
    after > before + slack(kind) || still_open > open
}

fn judge(kind: Kind, samples: &[Sample]) {
    let ([before, after], [open, still_open]) = compare(samples);
    let (first, last) = (samples[0], samples[samples.len() - 1]);
    println!("{} rounds; after the first: {}, heap {before}", samples.len(), first.usage);
    println!("after the last: {}, heap {after}", last.usage);
    assert!(still_open <= open, "{open:?} files were open, and {still_open:?} are");
    assert!(!has_grown(kind, samples), "heap grew from {before} to {after} bytes");
}
