//! What the other modules leave out: names that macros make, conversions, and what the facade exports again.

use std::{
    convert::Infallible,
    fmt::{Debug, Display},
    future::IntoFuture,
    hash::Hash,
    io,
    net::SocketAddr,
    ops::{AddAssign, Deref},
    path::PathBuf,
    str::FromStr,
};

use dchan::core::{
    Addr, AddrError, Boot, Breach, ClusterId, Config, ConfigError, ErrorKind, FrameBatch, Health,
    Histogram, Incarnation, LaneId, Ledger, LogLimit, MembershipStatus, Namespace, NamespaceError,
    NodeId, NotReady, OpenError, OpenReceiver, OpenSender, Receiver, ReceiverId, RecvError, Sender,
    Version, View,
};
use futures::Stream;
use serde::{Serialize, de::DeserializeOwned};

use super::{has, is};

/// The names that `dchan` itself has.
pub mod names {
    pub use dchan::{
        Addr, AddrError, Boot, Breach, Builder, ClusterId, Config, ConfigError, Delivery, Dropped,
        FlushError, Health, Incarnation, Ledger, Limits, LinkState, Links, Membership,
        MembershipError, MemoryNetwork, Metrics, Namespace, NamespaceError, Node, NodeEntry,
        NodeId, NotReady, OpenError, OpenReceiver, OpenSender, OwnedPermit, Permit, PermitError,
        Receipt, ReceiptError, Receiver, ReceiverId, RecvError, SendError, SendTimeoutError,
        Sender, ShutdownError, StartError, StaticMembership, Times, Transport, TransportError,
        TryRecvError, TrySendError, Version, View, core, grpc, quic, raft, tls,
    };
}

pub fn numbers(
    NodeId(node): NodeId,
    Boot(boot): Boot,
    Incarnation(incarnation): Incarnation,
    ClusterId(cluster): ClusterId,
    LaneId(lane): LaneId,
    Version(version): Version,
) {
    is::<([u64; 5], u128)>(([node, boot, incarnation, lane, version], cluster));
}

macro_rules! number {
    ($($type:ty),+) => {
        $(has!($type: Copy + Debug + Display + Default + Ord + Hash + Serialize + DeserializeOwned);)+
    };
}
number!(NodeId, Boot, Incarnation, ClusterId, LaneId);
has!(Version: Copy + Debug + Default + Ord + Hash + Serialize + DeserializeOwned);

pub fn breaches(breach: Breach) -> &'static str {
    is::<&'static [Breach]>(Breach::ALL);
    match breach {
        Breach::Malformed | Breach::Late | Breach::Crowded | Breach::Unfinished => {}
        Breach::Handshake | Breach::Version | Breach::Cluster | Breach::Transport => {}
        Breach::Name | Breach::Oneself | Breach::Outdated | Breach::Duplicate => {}
        Breach::Stranger | Breach::Undecodable | Breach::UnknownLane => {}
        Breach::TooManyLanes | Breach::Order | Breach::Credit | Breach::Future => {}
        Breach::Part | Breach::TooLarge | Breach::Unconfirmed | Breach::Untimely => {}
        Breach::Unanswered | Breach::Unread => {}
        _ => {}
    }
    breach.name()
}
has!(Breach: Copy + Debug + Display + Ord + Hash);

has!(Addr: Debug + Display + FromStr<Err = AddrError> + TryFrom<String, Error = AddrError>);
has!(Addr: for<'a> TryFrom<&'a str, Error = AddrError> + From<SocketAddr> + Into<String>);
has!(Namespace: Debug + Display + TryFrom<String, Error = NamespaceError> + Into<String>);
has!(ReceiverId: Display);
has!(ErrorKind: Display);
has!(Health: Display);
has!(NotReady: Display);
has!(Ledger: AddAssign + Display);
has!(Config: Default);
has!(dchan::Times: Default);
has!(dchan::Limits: Default);
has!(dchan::raft::Times: Default);
has!(dchan::raft::Limits: Default);
has!(LogLimit: Default);
has!(MembershipStatus: Default);
has!(Histogram: Default);
has!(FrameBatch: Default);
has!(View: Sync + TryFrom<View, Error = Infallible>);
has!(dchan::core::Sleep: Future<Output = ()> + Send);
has!(dchan::core::Node: Clone + Debug + Send + Sync);
has!(dchan::Node: Clone + Debug + Send + Sync + Deref<Target = dchan::core::Node>);
has!(Sender<u64>: Clone + Debug + Send + Sync + Unpin);
has!(Receiver<u64>: Debug + Send + Unpin + Stream<Item = Result<u64, RecvError>>);
has!(OpenSender<u64>: Debug + Send + IntoFuture<Output = Result<Sender<u64>, OpenError>>);
has!(OpenReceiver<u64>: Debug + Send + IntoFuture<Output = Result<Receiver<u64>, OpenError>>);

pub fn data_dir_errors(error: dchan::raft::DataDirError) {
    use dchan::raft::DataDirError::{Damaged, InUse, Io, Newer};
    match error {
        InUse { path, holder } => is::<(PathBuf, String)>((path, holder)),
        Newer { path, found, known } => is::<(PathBuf, u32, u32)>((path, found, known)),
        Damaged { path, reason } => is::<(PathBuf, String)>((path, reason)),
        Io { path, source } => is::<(PathBuf, io::Error)>((path, source)),
        _ => {}
    }
}

pub fn start_errors(error: dchan::StartError) {
    use dchan::StartError::{
        Addr as Address, Certificate, Config, DataDir, NoMembership, NoTransport, Node, Raft,
        TlsOfOwn, Unprotected,
    };
    match error {
        Config(error) => is::<ConfigError>(error),
        Address { field, source } => is::<(&'static str, AddrError)>((field, source)),
        Unprotected { addr } => is::<Addr>(addr),
        Certificate { names, host } => is::<(Vec<String>, String)>((names, host)),
        TlsOfOwn | NoTransport | NoMembership => {}
        DataDir(error) => is::<dchan::raft::DataDirError>(error),
        Raft(error) => is::<dchan::raft::NewError>(error),
        Node(error) => is::<dchan::core::StartError>(error),
        _ => {}
    }
}
