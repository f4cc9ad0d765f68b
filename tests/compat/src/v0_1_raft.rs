//! The membership by Raft.

use std::error::Error;
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use dchan::core::{Addr, Incarnation, NodeId};
use dchan::raft::{
    ConfigError, DataDir, DataDirError, Limits, NewError, RaftConfig, RaftMembership, Times, Writes,
};

use super::{has, is};

pub fn raft_config_fields(it: RaftConfig) {
    is::<(String, Vec<Addr>, u64, Times, Limits, Writes)>((
        it.cluster,
        it.founders,
        it.seed,
        it.times,
        it.limits,
        it.writes,
    ));
}

pub fn times_fields(it: Times) {
    is::<(Duration, Duration, Duration, Duration, Duration, Duration, Duration)>((
        it.heartbeat,
        it.election_min,
        it.election_max,
        it.request,
        it.lease,
        it.removal_after,
        it.backoff_max,
    ));
}

pub fn limits_fields(it: Limits) {
    is::<(usize, usize, u64, usize, u64, usize, usize, usize)>((
        it.waiting,
        it.entry,
        it.log_entries,
        it.log_bytes,
        it.kept_entries,
        it.snapshot,
        it.snapshot_chunk,
        it.questions,
    ));
}

pub fn writes_variants(it: Writes) {
    match it {
        Writes::Thread => {}
        Writes::Inline => {}
        _ => {}
    }
}

pub const RAFT_CONFIG_MAX_FOUNDERS: usize = RaftConfig::MAX_FOUNDERS;

pub fn raft_config_new(
    cluster: impl Into<String>,
    founders: impl IntoIterator<Item = Addr>,
) -> RaftConfig {
    RaftConfig::new(cluster, founders)
}

pub fn data_dir_open(path: impl AsRef<Path>) -> Result<DataDir, DataDirError> {
    DataDir::open(path)
}

pub fn data_dir_temporary() -> Result<DataDir, DataDirError> {
    DataDir::temporary()
}

pub fn data_dir_node_id(this: &DataDir) -> NodeId {
    DataDir::node_id(this)
}

pub fn data_dir_incarnation(this: &DataDir) -> Incarnation {
    DataDir::incarnation(this)
}

pub fn data_dir_raise(this: &DataDir) -> Result<Incarnation, DataDirError> {
    DataDir::raise(this)
}

pub fn data_dir_path(this: &DataDir) -> &Path {
    DataDir::path(this)
}

pub fn new_error_variants(it: NewError) {
    match it {
        NewError::Config(it) => is::<ConfigError>(it),
        NewError::DataDir(it) => is::<DataDirError>(it),
        _ => {}
    }
}

pub fn raft_membership_new(dir: DataDir, config: RaftConfig) -> Result<RaftMembership, NewError> {
    RaftMembership::new(dir, config)
}

has!(RaftConfig: Send + Clone + Debug);
has!(Times: Send + Clone + Debug);
has!(Limits: Send + Clone + Debug);
has!(Writes: Send + Clone + Copy + Debug + Default + PartialEq + Eq);
has!(ConfigError: Send + Clone + Debug + PartialEq + Eq + Error);
has!(DataDir: Send + Debug);
has!(NewError: Send + Debug + Error);
has!(RaftMembership: Send + Debug);
