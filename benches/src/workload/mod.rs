//! What is measured: what the processes of a run do.

pub(crate) mod beside_idle;
pub(crate) mod calls;
pub(crate) mod memory;
mod msg;
pub(crate) mod namespaces;
mod order;
mod ping;
pub(crate) mod shape;
mod source;
pub(crate) mod streams;
mod throughput;
pub(crate) mod tracked;
pub(crate) mod turns;

use anyhow::Context;
use clap::ValueEnum;

use crate::{Point, Setup, Side, report::Report};

pub use msg::Msg;
use order::Order;
use source::Source;

/// The case of [`Workload::Calls`] with one call at a time.
pub(crate) const ONE_CALL: &str = "1";

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// As many messages as go, one way: of 16 bytes, 1 KiB, 64 KiB and 1 MiB.
    Throughput,
    /// One message of 16 bytes at a time, there and back.
    Ping,
    /// Calls that are answered with what they ask, one at a time and from 64 tasks. Contenders without calls send a
    /// message there and one back, one at a time.
    Calls,
    /// Calls that are answered with 1, 10 and 100,000 items, one at a time. The rate is that of items, and the times are
    /// those of whole streams. A stream ends early at 256 MiB.
    Streams,
    /// Streams of 10 items: alone, beside an endless one that is not read, and beside 10,000 that wait for an item.
    BesideStreams,
    /// One sender, four receivers: as many as go. `uneven` is the largest deviation from a quarter.
    FanOut,
    /// One sender, four receivers that each get every message: as many deliveries as go.
    Broadcast,
    /// As `broadcast`, but the fourth receiver may miss messages, and then its process is stopped: what the other three
    /// get together.
    BroadcastStopped,
    /// Sixteen senders, one receiver.
    FanIn,
    /// 1, 10 and 50 nodes take turns at one receiver, with 1,000 messages a second in all: how long a message takes.
    LightSenders,
    /// The same with calls to one server: how long an answer takes.
    LightCallers,
    /// As many messages as go from one sender, alone and beside 50 nodes with an idle sender.
    BesideIdle,
    /// As `fan-out`, and then the process of one receiver is stopped: what the other three get together.
    Stopped,
    /// As many messages as go, in turn over one, 100 and 10,000 channels between two nodes.
    Namespaces,
    /// With receipts: none, each awaited before the next message, and 1,000 of them outstanding.
    Tracked,
    /// 10,000 receivers of 100 channels, opened at once on three founders with logs below `TMPDIR`, which should be on
    /// a disk.
    Registrations,
    /// How long it takes from the start of three processes to a leader, from a SIGKILL of the leader to a receiver that
    /// was opened after it, and from the start of a process to its first message.
    Times,
    /// Resident growth for links, channels, receivers, clients and calls, both ends in one process, and how often
    /// threads wake up for an idle link.
    Memory,
}

impl Workload {
    /// What it is called on the command line.
    pub(crate) fn word(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }

    /// The variants of it that are measured side by side, each beside the first.
    pub(crate) fn cases(self) -> &'static [&'static str] {
        match self {
            Self::Calls => &[ONE_CALL, "64"],
            Self::Streams => &["1", "10", "100000"],
            Self::BesideStreams => &[streams::ALONE, streams::ONE_UNREAD, streams::MANY_IDLE],
            Self::Stopped | Self::BroadcastStopped => &["all run", shape::ONE_STOPPED],
            Self::LightSenders | Self::LightCallers => &["1", "10", "50"],
            Self::BesideIdle => &["0", "50"],
            Self::Namespaces => &["1", "100", "10000"],
            Self::Tracked => &["0", "1", "1000"],
            _ => &[""],
        }
    }

    /// Whether its cases are those of one contender, which are compared with each other.
    pub(crate) fn compares_cases(self) -> bool {
        let compares_contenders = matches!(self, Self::Calls | Self::Streams) || self.takes_turns();
        !compares_contenders && self.cases().len() > 1
    }

    /// Whether its senders take turns on a fixed schedule.
    pub(crate) fn takes_turns(self) -> bool {
        matches!(self, Self::LightSenders | Self::LightCallers)
    }

    /// Whether calls are made, by a contender that has them.
    pub(crate) fn makes_calls(self) -> bool {
        matches!(self, Self::Calls | Self::LightCallers)
    }

    /// Whether calls are made that are answered with streams.
    pub(crate) fn reads_streams(self) -> bool {
        matches!(self, Self::Streams | Self::BesideStreams)
    }

    /// Whether the sender counts round trips.
    pub(crate) fn counts_round_trips(self) -> bool {
        matches!(self, Self::Ping | Self::Calls) || self.reads_streams()
    }

    /// The sizes of messages, in bytes, unless the command line says others.
    pub(crate) fn sizes(self) -> &'static [usize] {
        match self {
            Self::Throughput => &[16, 1 << 10, 64 << 10, 1 << 20],
            Self::Ping
            | Self::Calls
            | Self::BesideStreams
            | Self::LightSenders
            | Self::LightCallers => &[16],
            Self::Streams => &[16, 64 << 10],
            Self::BesideIdle => &[16, 1 << 10],
            Self::FanOut
            | Self::Broadcast
            | Self::BroadcastStopped
            | Self::FanIn
            | Self::Stopped
            | Self::Namespaces
            | Self::Tracked => &[1 << 10],
            Self::Registrations | Self::Times | Self::Memory => &[],
        }
    }

    /// Whether messages have a size that matters.
    pub(crate) fn has_sizes(self) -> bool {
        !self.sizes().is_empty()
    }

    /// Whether it is about what only dchan has.
    pub(crate) fn is_of_dchan(self) -> bool {
        match self {
            Self::Throughput
            | Self::Ping
            | Self::Calls
            | Self::Streams
            | Self::BesideStreams
            | Self::FanOut
            | Self::Broadcast
            | Self::FanIn
            | Self::LightSenders
            | Self::LightCallers
            | Self::Stopped => false,
            Self::BroadcastStopped
            | Self::BesideIdle
            | Self::Namespaces
            | Self::Tracked
            | Self::Registrations
            | Self::Times
            | Self::Memory => true,
        }
    }

    /// What a contender is to be ready for.
    pub(crate) fn setup(self, case: &str, size: usize) -> Setup {
        let nodes = || case.parse::<usize>().expect("its cases are numbers");
        let (senders, receivers) = match self {
            Self::FanOut | Self::Stopped | Self::Broadcast | Self::BroadcastStopped => (1, 4),
            Self::FanIn => (16, 1),
            Self::LightSenders | Self::LightCallers => (nodes(), 1),
            Self::BesideIdle => (nodes() + 1, 1),
            _ => (1, 1),
        };
        Setup {
            senders,
            receivers,
            both_ways: self.counts_round_trips(),
            to_all: matches!(self, Self::Broadcast | Self::BroadcastStopped),
            last_may_miss: self == Self::BroadcastStopped,
            is_paced: self.takes_turns(),
            size,
        }
    }

    /// Whether there are several processes that send, or several that receive.
    pub(crate) fn has_shape(self) -> bool {
        matches!(
            self,
            Self::FanOut | Self::Broadcast | Self::BroadcastStopped | Self::FanIn | Self::Stopped
        )
    }
}

/// Sends to the end, as the sender of that number.
pub(crate) async fn send(
    point: &Point,
    mut side: impl Side,
    number: u64,
) -> anyhow::Result<Report> {
    if point.workload.has_shape() {
        return shape::send(point, side, number).await;
    }
    let report = match point.workload {
        // Without calls of its own, a contender sends a message there and one back.
        Workload::Ping | Workload::Calls => ping::send(point, &mut side).await?,
        _ => throughput::send(point, &mut side).await?,
    };
    side.end().await?;
    Ok(report)
}

/// Receives to the end.
pub(crate) async fn receive(point: &Point, mut side: impl Side) -> anyhow::Result<Report> {
    if point.workload.has_shape() {
        return shape::receive(point, side).await;
    }
    let report = match point.workload {
        Workload::Ping | Workload::Calls => ping::receive(&mut side).await?,
        Workload::LightSenders => turns::receive(point, &mut side).await?,
        Workload::BesideIdle => beside_idle::receive(point, &mut side).await?,
        _ => throughput::receive(&mut side).await?,
    };
    side.end().await?;
    Ok(report)
}

/// The next message, of a sender that says when it ends.
async fn next(side: &mut impl Side) -> anyhow::Result<Msg> {
    side.recv().await?.context("the other side went away")
}
