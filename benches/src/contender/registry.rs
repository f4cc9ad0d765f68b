use std::sync::Arc;

use anyhow::Context;
use clap::builder::{PossibleValue, PossibleValuesParser};
use dchan::grpc::internal::STREAM_WINDOW;
use dchan::{Pick, grpc::GrpcTransport, quic::QuicTransport};
use dchan_conformance::{tcp::TcpTransport, unary::UnaryTransport};

use super::{
    Bare, Calls, Contender, Streams,
    channel::{Local, Over},
    grpc::{Batch, Item, ServerStreaming, Streamed, Unary},
    mounted::Mounted,
    queue::Mpsc,
    quic::Quinn,
};
use crate::{
    Point, Workload,
    identity::grpc_with_tls,
    play::{CallPlayer, Only, Player, StreamPlayer, both, try_calls},
};

/// All that can be measured, by name.
#[derive(Clone)]
pub struct Contenders {
    all: Vec<Known>,
    default: &'static str,
}

/// A contender, and what is asked of it before it plays.
#[derive(Clone)]
pub(crate) struct Known {
    pub(crate) name: &'static str,
    help: &'static str,
    pub(crate) in_one_process: bool,
    player: Arc<dyn Player>,
    channel: Option<Arc<Over>>,
    calls: Option<Arc<dyn CallPlayer>>,
    streams: Option<Arc<dyn CallPlayer>>,
}

impl Known {
    /// Without anything but messages.
    fn of(contender: Arc<impl Contender>) -> Self {
        let (name, help) = (contender.name(), contender.help());
        let in_one_process = contender.in_one_process();
        Self {
            name,
            help,
            in_one_process,
            player: contender,
            channel: None,
            calls: None,
            streams: None,
        }
    }

    /// Without messages. Its calls or streams are still to be filled in.
    fn only(name: &'static str, help: &'static str, only: Only) -> Self {
        let player = Arc::new(only);
        Self {
            name,
            help,
            in_one_process: false,
            player,
            channel: None,
            calls: None,
            streams: None,
        }
    }

    /// It, if it is a dchan channel between processes: for what only those have.
    pub(crate) fn channel(&self) -> anyhow::Result<&Over> {
        let channel = self.channel.as_deref();
        channel.with_context(|| {
            format!("{} is no dchan channel between processes with plain receivers", self.name)
        })
    }

    /// What makes the calls or asks for the streams of that workload, if the workload and the contender have any.
    pub(crate) fn calls_for(&self, workload: Workload) -> Option<Arc<dyn CallPlayer>> {
        if workload.reads_streams() {
            return self.streams.clone();
        }
        self.calls.clone().filter(|_| workload.makes_calls())
    }

    pub(crate) fn player(&self) -> Arc<dyn Player> {
        self.player.clone()
    }
}

impl Default for Contenders {
    fn default() -> Self {
        Self::new()
    }
}

impl Contenders {
    /// Those of this package.
    pub fn new() -> Self {
        let mut all = Self { all: Vec::new(), default: "bare,tcp,grpc,quic" };
        all.add(Bare);
        all.add_channel(Over::new(
            "tcp",
            "dchan over the plain TCP transport of the conformance package",
            || TcpTransport,
        ));
        all.add_channel(Over::new("grpc", "dchan over gRPC", GrpcTransport::new));
        all.add_channel(Over::new("grpc-tls", "The same, with mutual TLS", grpc_with_tls));
        all.add_channel(Over::new("grpc-mounted", "The same, mounted on a tonic server", || {
            Mounted
        }));
        let stalled = Over::new(
            "grpc-stalled",
            "dchan over gRPC, while another channel between the same two nodes has a receiver that takes nothing",
            GrpcTransport::new,
        );
        all.add_channel(stalled.beside_a_stalled_one());
        // Not as a channel, which would use calls where there are some.
        all.add(Over::new(
            "grpc-pair",
            "dchan over gRPC, also in place of calls: a channel there, and one back",
            GrpcTransport::new,
        ));
        // Not as a channel: what opens its own receivers would not open workers.
        let worker = Over::new(
            "worker",
            "dchan over gRPC as a work queue: 1,000 jobs at once, done at once, which may be repeated",
            GrpcTransport::new,
        );
        all.add(worker.with_workers());
        let keyed =
            Over::new("keyed", "dchan over gRPC, with a key for each message", GrpcTransport::new);
        all.add(keyed.with_keys());
        let header = Over::new(
            "header",
            "dchan over gRPC, with a header for each message",
            GrpcTransport::new,
        );
        all.add(header.with_headers());
        for (name, help, pick) in [
            ("random", "dchan over gRPC, each message to a random receiver", Pick::Random),
            (
                "least-busy",
                "dchan over gRPC, each message to the least busy receiver",
                Pick::LeastBusy,
            ),
            ("nearest", "dchan over gRPC, each message to the nearest receiver", Pick::Nearest),
        ] {
            all.add(Over::new(name, help, GrpcTransport::new).picking(pick));
        }
        let answers = Over::new(
            "grpc-answers",
            "dchan over gRPC, through a sender that was the answer to a call",
            GrpcTransport::new,
        );
        all.add(answers.with_streams_of_answers());
        all.add_channel(Over::new("quic", "dchan over QUIC", QuicTransport::new));
        all.add_channel(Over::new(
            "unary",
            "dchan over unary calls of gRPC, one at a time, of the conformance package",
            || UnaryTransport,
        ));
        all.add(Over::memory());
        all.add(Local::default());
        all.add(Mpsc::default());
        all.add(Streamed::<Item>::new(
            "tonic-item",
            "Bare tonic, one call, a message of gRPC for each message",
        ));
        all.add(Streamed::<Batch>::new(
            "tonic-batch",
            "The same, messages packed into messages of gRPC of about 64 KiB",
        ));
        all.add_with_calls(Unary);
        let wide = Over::new(
            "grpc-wide",
            "dchan's streams over gRPC, with a buffer as large as tonic's window of 4 MiB",
            GrpcTransport::new,
        );
        all.add_streams(wide.name(), wide.help(), wide.with_stream_buffer(STREAM_WINDOW as usize));
        all.add_streams(
            "tonic-task",
            "Bare tonic, server streaming from a task that sends into a channel",
            ServerStreaming::FromTask,
        );
        all.add_streams(
            "tonic-iterator",
            "The same from an iterator, without a task or a channel",
            ServerStreaming::FromIterator,
        );
        all.add(Quinn);
        all
    }

    /// Adds one more.
    ///
    /// # Panics
    ///
    /// There is one of its name already.
    pub fn add(&mut self, contender: impl Contender) {
        self.push(Known::of(Arc::new(contender)));
    }

    /// Adds one more, which has calls as well.
    ///
    /// # Panics
    ///
    /// There is one of its name already.
    pub fn add_with_calls(&mut self, contender: impl Contender + Calls) {
        let contender = Arc::new(contender);
        self.push(Known { calls: Some(contender.clone()), ..Known::of(contender) });
    }

    /// Adds something that has only calls.
    ///
    /// # Panics
    ///
    /// There is a contender of that name already.
    pub fn add_calls(&mut self, name: &'static str, help: &'static str, calls: impl Calls) {
        self.push(Known { calls: Some(Arc::new(calls)), ..Known::only(name, help, Only::Calls) });
    }

    fn add_streams(&mut self, name: &'static str, help: &'static str, streams: impl Streams) {
        let streams = Arc::new(StreamPlayer(Arc::new(streams)));
        self.push(Known { streams: Some(streams), ..Known::only(name, help, Only::Streams) });
    }

    fn add_channel(&mut self, channel: Over) {
        let channel = Arc::new(channel);
        let mut known = Known { channel: Some(channel.clone()), ..Known::of(channel.clone()) };
        if !channel.in_one_process() {
            known.calls = Some(channel.clone());
            known.streams = Some(Arc::new(StreamPlayer(channel)));
        }
        self.push(known);
    }

    fn push(&mut self, contender: Known) {
        let name = contender.name;
        let is_free = self.all.iter().all(|known| known.name != name);
        assert!(is_free, "two contenders are called {name}");
        self.all.push(contender);
    }

    /// Lets one of them carry some messages, one way, both ways, and in each shape that it can have, all in
    /// this process: what a test of a contender does.
    ///
    /// # Errors
    ///
    /// It is not known, it failed, or messages were missing or out of order. One that says that it cannot
    /// run here is left alone.
    pub async fn try_out(&self, name: &str) -> anyhow::Result<()> {
        let known = self.get(name)?;
        for workload in [Workload::Throughput, Workload::Ping] {
            let (case, contender) = (String::new(), name.to_owned());
            let point = Point { workload, case, contender, size: 100, secs: 0.02 };
            if known.player().lacks(&point).is_some() {
                continue;
            }
            let [sent, received] = both(known.player(), point.clone()).await?;
            let counted = if workload == Workload::Ping { sent } else { received };
            anyhow::ensure!(counted.count > 0 && counted.secs > 0.0, "{point:?}: {counted:?}");
        }
        let calls = Workload::Calls.cases().iter().map(|case| (Workload::Calls, *case));
        for (workload, case) in calls.chain([(Workload::Streams, "10")]) {
            let Some(player) = known.calls_for(workload) else {
                continue;
            };
            let contender = name.to_owned();
            let point = Point { workload, case: case.to_owned(), contender, size: 100, secs: 0.02 };
            if known.player().lacks(&point).is_some() {
                continue;
            }
            let asked = try_calls(player, &point).await?;
            anyhow::ensure!(asked.count > 0 && asked.secs > 0.0, "{point:?}: {asked:?}");
        }
        known.player().try_shapes().await
    }

    /// The names of all.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.all.iter().map(|known| known.name)
    }

    /// Measures these, unless the command line says otherwise: names with commas between them.
    #[must_use]
    pub fn by_default(mut self, names: &'static str) -> Self {
        self.default = names;
        self
    }

    pub(crate) fn default(&self) -> &'static str {
        self.default
    }

    pub(crate) fn get(&self, name: &str) -> anyhow::Result<&Known> {
        let known = self.all.iter().find(|known| known.name == name);
        known.with_context(|| format!("there is no contender {name:?}"))
    }

    /// What the command line accepts.
    pub(crate) fn words(&self) -> PossibleValuesParser {
        self.all
            .iter()
            .map(|known| PossibleValue::new(known.name).help(known.help))
            .collect::<Vec<_>>()
            .into()
    }
}
