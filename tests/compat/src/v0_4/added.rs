//! The functions, fields and variants that are new since 0.3.0. Functions that return an opaque type are in `opaque`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dchan::{
    Addr, Breach, Broadcasts, Builder, CallContext, CallError, ClusterId, Config, Cron, CronError,
    DeclareSchedule, FounderChange, Headers, Job, JobCounts, JobEnd, JobId, JobState, JobStatus,
    MembershipError, MemoryNetwork, Metrics, Namespace, Node, NodeId, OpenQueue, OpenQueueError,
    OpenReplicatedQueue, OpenWorker, PositionalMatch, Priority, PushAll, PushAllError, PushError,
    PushOutcome, QueueChange, QueueError, QueueJob, QueueStatus, ReceiverId, ReplicatedPush,
    ReplicatedQueue, ScheduleStatus, StartError, StrandedJobs, TimedWorker, Timing, every,
    overview, raft, salvage, testing,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::is;

fn overview_copy_row_fields(it: overview::CopyRow) {
    is::<String>(it.node);
    is::<overview::CopyState>(it.state);
    is::<String>(it.reason);
    is::<bool>(it.leads);
    is::<bool>(it.founder);
    is::<bool>(it.votes);
}

fn overview_copy_state_variants(it: overview::CopyState) {
    match it {
        overview::CopyState::InStep => {}
        overview::CopyState::CatchingUp => {}
        overview::CopyState::Missing => {}
        _ => {}
    }
}

fn overview_dispatch_fields(it: overview::Dispatch) {
    is::<String>(it.limits);
    is::<u64>(it.held_back);
    is::<String>(it.held_back_by);
    is::<Vec<overview::PriorityRow>>(it.priorities);
    is::<Vec<overview::GroupRow>>(it.groups);
    is::<Vec<overview::ScheduleRow>>(it.schedules);
    is::<Vec<overview::JobRow>>(it.running);
}

fn overview_group_row_fields(it: overview::GroupRow) {
    is::<String>(it.group);
    is::<u64>(it.jobs);
}

fn overview_priority_row_fields(it: overview::PriorityRow) {
    is::<String>(it.priority);
    is::<u64>(it.waiting);
    is::<f64>(it.oldest);
}

fn overview_schedule_row_fields(it: overview::ScheduleRow) {
    is::<String>(it.name);
    is::<String>(it.timing);
    is::<Option<f64>>(it.next);
    is::<u64>(it.skipped);
    is::<String>(it.problem);
}

fn overview_act_variants(it: overview::Act) {
    match it {
        overview::Act::Cancel => {}
        _ => {}
    }
}

fn overview_channel_row_fields(it: overview::ChannelRow) {
    is::<bool>(it.replicated);
    is::<bool>(it.incomplete);
    is::<overview::Dispatch>(it.dispatch);
}

fn overview_snapshot_fields(it: overview::Snapshot) {
    is::<Vec<overview::CopyRow>>(it.copies);
    is::<Vec<overview::Trouble>>(it.hints);
}

fn overview_overview_is_warming_up(this: &overview::Overview) -> bool {
    overview::Overview::is_warming_up(this)
}

fn testing_cluster_limit_uplink(this: &testing::Cluster, at: usize, bytes_per_second: u64) {
    testing::Cluster::limit_uplink(this, at, bytes_per_second)
}

fn testing_cluster_wall_clock(this: &testing::Cluster) -> SystemTime {
    testing::Cluster::wall_clock(this)
}

fn testing_start_cluster_founders(
    this: testing::StartCluster,
    count: usize,
) -> testing::StartCluster {
    testing::StartCluster::founders(this, count)
}

fn testing_start_cluster_wall_clock(
    this: testing::StartCluster,
    start: SystemTime,
) -> testing::StartCluster {
    testing::StartCluster::wall_clock(this, start)
}

fn builder_http_token(this: Builder, token: impl AsRef<str>) -> Builder {
    Builder::http_token(this, token)
}

fn builder_http_behind_proxy(this: Builder) -> Builder {
    Builder::http_behind_proxy(this)
}

fn builder_report_start(
    this: Builder,
    status: tokio::sync::watch::Sender<raft::StartStatus>,
) -> Builder {
    Builder::report_start(this, status)
}

fn start_error_variants(it: StartError) {
    match it {
        StartError::CertificateCluster { certified, cluster } => {
            is::<Vec<String>>(certified);
            is::<String>(cluster);
        }
        StartError::OwnAddr { founder, source } => {
            is::<Addr>(founder);
            is::<std::io::Error>(source);
        }
        StartError::HttpToken { reason } => is::<&'static str>(reason),
        _ => {}
    }
}

fn node_builder_for(founders: impl IntoIterator<Item = impl ToString>) -> Builder {
    Node::builder_for(founders)
}

fn cron_new(expression: &str) -> Result<Cron, CronError> {
    Cron::new(expression)
}

fn cron_zone(this: Cron, name: &str) -> Result<Cron, CronError> {
    Cron::zone(this, name)
}

fn cron_next_after(this: &Cron, time: SystemTime) -> Option<SystemTime> {
    Cron::next_after(this, time)
}

fn cron_error_variants(it: CronError) {
    match it {
        CronError::Expression(it) => is::<String>(it),
        CronError::Never => {}
        CronError::Zone(it) => is::<String>(it),
        _ => {}
    }
}

fn declare_schedule_allow_overlap<T>(this: DeclareSchedule<T>) -> DeclareSchedule<T> {
    DeclareSchedule::<T>::allow_overlap(this)
}

fn declare_schedule_priority<T>(
    this: DeclareSchedule<T>,
    priority: Priority,
) -> DeclareSchedule<T> {
    DeclareSchedule::<T>::priority(this, priority)
}

fn declare_schedule_group<T>(
    this: DeclareSchedule<T>,
    name: impl Into<String>,
) -> DeclareSchedule<T> {
    DeclareSchedule::<T>::group(this, name)
}

fn job_end_variants(it: JobEnd) {
    match it {
        JobEnd::Done => {}
        JobEnd::Failed(it) => is::<String>(it),
        JobEnd::Cancelled => {}
        JobEnd::Expired => {}
        JobEnd::Unknown => {}
        _ => {}
    }
}

fn job_status_variants(it: JobStatus) {
    match it {
        JobStatus::Waiting => {}
        JobStatus::Delayed => {}
        JobStatus::Running => {}
        JobStatus::Failed => {}
        JobStatus::Done => {}
        JobStatus::Cancelled => {}
        JobStatus::Unknown => {}
        JobStatus::Expired => {}
        _ => {}
    }
}

fn open_queue_replicated<T>(this: OpenQueue<T>) -> OpenReplicatedQueue<T> {
    OpenQueue::<T>::replicated(this)
}

fn open_queue_error_variants(it: OpenQueueError) {
    match it {
        OpenQueueError::NotReplicable(it) => is::<String>(it),
        OpenQueueError::NoQuorum(it) => is::<String>(it),
        OpenQueueError::Limit(it) => is::<String>(it),
        _ => {}
    }
}

fn open_replicated_queue_attempts<T>(
    this: OpenReplicatedQueue<T>,
    attempts: u8,
) -> OpenReplicatedQueue<T> {
    OpenReplicatedQueue::<T>::attempts(this, attempts)
}

fn open_replicated_queue_retry_after<T>(
    this: OpenReplicatedQueue<T>,
    pauses: RangeInclusive<Duration>,
) -> OpenReplicatedQueue<T> {
    OpenReplicatedQueue::<T>::retry_after(this, pauses)
}

fn open_replicated_queue_keep_outcomes<T>(
    this: OpenReplicatedQueue<T>,
    time: Duration,
) -> OpenReplicatedQueue<T> {
    OpenReplicatedQueue::<T>::keep_outcomes(this, time)
}

fn open_replicated_queue_at_once<T>(
    this: OpenReplicatedQueue<T>,
    jobs: u32,
) -> OpenReplicatedQueue<T> {
    OpenReplicatedQueue::<T>::at_once(this, jobs)
}

fn open_replicated_queue_at_once_per_group<T>(
    this: OpenReplicatedQueue<T>,
    jobs: u32,
) -> OpenReplicatedQueue<T> {
    OpenReplicatedQueue::<T>::at_once_per_group(this, jobs)
}

fn open_replicated_queue_rate<T>(
    this: OpenReplicatedQueue<T>,
    jobs: u32,
    per: Duration,
) -> OpenReplicatedQueue<T> {
    OpenReplicatedQueue::<T>::rate(this, jobs, per)
}

fn open_replicated_queue_clear_limits<T>(this: OpenReplicatedQueue<T>) -> OpenReplicatedQueue<T> {
    OpenReplicatedQueue::<T>::clear_limits(this)
}

fn priority_variants(it: Priority) {
    match it {
        Priority::High => {}
        Priority::Normal => {}
        Priority::Low => {}
    }
}

fn push_all_after<T>(this: PushAll<T>, delay: Duration) -> PushAll<T> {
    PushAll::<T>::after(this, delay)
}

fn push_all_priority<T>(this: PushAll<T>, priority: Priority) -> PushAll<T> {
    PushAll::<T>::priority(this, priority)
}

fn push_all_group<T>(this: PushAll<T>, name: impl Into<String>) -> PushAll<T> {
    PushAll::<T>::group(this, name)
}

fn push_all_expires_after<T>(this: PushAll<T>, time: Duration) -> PushAll<T> {
    PushAll::<T>::expires_after(this, time)
}

fn push_all_error_fields<T>(it: PushAllError<T>) {
    is::<Vec<JobId>>(it.added);
    is::<Vec<PushError<T>>>(it.errors);
    is::<Vec<T>>(it.unsent);
}

fn push_error_variants<T>(it: PushError<T>) {
    match it {
        PushError::Unconfirmed { job, reason } => {
            is::<T>(job);
            is::<String>(reason);
        }
        PushError::NoQuorum { job, reason } => {
            is::<T>(job);
            is::<String>(reason);
        }
        PushError::Refused { job, reason } => {
            is::<T>(job);
            is::<String>(reason);
        }
        _ => {}
    }
}

fn push_outcome_variants(it: PushOutcome) {
    match it {
        PushOutcome::Added(it) => is::<JobId>(it),
        PushOutcome::Known { id, state } => {
            is::<JobId>(id);
            is::<Option<JobState>>(state);
        }
    }
}

fn push_outcome_id(this: PushOutcome) -> JobId {
    PushOutcome::id(this)
}

fn queue_change_variants(it: QueueChange) {
    match it {
        QueueChange::DiscardAll(it) => is::<Option<JobState>>(it),
        _ => {}
    }
}

fn queue_error_variants(it: QueueError) {
    match it {
        QueueError::NoAnswer(it) => is::<CallError>(it),
        QueueError::Refused(it) => is::<String>(it),
        QueueError::Unsupported => {}
        QueueError::FounderDown => {}
        QueueError::NoQuorum(it) => is::<String>(it),
        QueueError::Unconfirmed(it) => is::<String>(it),
        QueueError::Unreadable(it) => is::<String>(it),
        _ => {}
    }
}

fn queue_job_fields(it: QueueJob) {
    is::<Priority>(it.priority);
    is::<Option<String>>(it.group);
    is::<Option<Duration>>(it.expires_in);
}

fn queue_status_fields(it: QueueStatus) {
    is::<Option<u32>>(it.attempts);
    is::<Option<String>>(it.fault);
    is::<bool>(it.is_closed);
    is::<bool>(it.is_replicated);
    is::<String>(it.limits);
    is::<usize>(it.schedules);
}

fn replicated_push_after<T>(this: ReplicatedPush<T>, delay: Duration) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::after(this, delay)
}

fn replicated_push_unique<T>(this: ReplicatedPush<T>, key: impl Into<String>) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::unique(this, key)
}

fn replicated_push_replace<T>(this: ReplicatedPush<T>) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::replace(this)
}

fn replicated_push_priority<T>(this: ReplicatedPush<T>, priority: Priority) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::priority(this, priority)
}

fn replicated_push_group<T>(this: ReplicatedPush<T>, name: impl Into<String>) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::group(this, name)
}

fn replicated_push_expires_after<T>(this: ReplicatedPush<T>, time: Duration) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::expires_after(this, time)
}

fn replicated_push_id<T>(this: ReplicatedPush<T>, id: JobId) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::id(this, id)
}

fn replicated_push_remember<T>(this: ReplicatedPush<T>, time: Duration) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::remember(this, time)
}

fn replicated_push_headers<T>(this: ReplicatedPush<T>, headers: Headers) -> ReplicatedPush<T> {
    ReplicatedPush::<T>::headers(this, headers)
}

fn replicated_queue_name<T>(this: &ReplicatedQueue<T>) -> &Namespace {
    ReplicatedQueue::<T>::name(this)
}

fn replicated_queue_push<T: Serialize + Send + 'static>(
    this: &ReplicatedQueue<T>,
    job: T,
) -> ReplicatedPush<T> {
    ReplicatedQueue::<T>::push(this, job)
}

fn replicated_queue_push_all<T: Serialize + Send + 'static>(
    this: &ReplicatedQueue<T>,
    jobs: impl IntoIterator<Item = T>,
) -> PushAll<T> {
    ReplicatedQueue::<T>::push_all(this, jobs)
}

fn replicated_queue_schedule<T: Serialize + Send + 'static>(
    this: &ReplicatedQueue<T>,
    name: impl Into<String>,
    timing: impl Into<Timing>,
    job: T,
) -> DeclareSchedule<T> {
    ReplicatedQueue::<T>::schedule(this, name, timing, job)
}

fn schedule_status_fields(it: ScheduleStatus) {
    is::<String>(it.name);
    is::<Timing>(it.timing);
    is::<Option<SystemTime>>(it.next);
    is::<Option<JobId>>(it.last_job);
    is::<u64>(it.skipped);
    is::<Option<String>>(it.problem);
}

fn stranded_jobs_fields(it: StrandedJobs) {
    is::<Namespace>(it.queue);
    is::<NodeId>(it.node);
    is::<Addr>(it.addr);
    is::<JobCounts>(it.jobs);
    is::<bool>(it.has_shut_down);
    is::<Duration>(it.absent_for);
}

fn stranded_jobs_count(this: &StrandedJobs) -> usize {
    StrandedJobs::count(this)
}

fn call_every(interval: Duration) -> Timing {
    every(interval)
}

fn salvage_salvaged_fields(it: salvage::Salvaged) {
    is::<String>(it.damage);
    is::<usize>(it.jobs);
    is::<usize>(it.guessed);
    is::<usize>(it.lost);
    is::<u64>(it.unreadable_bytes);
    is::<usize>(it.missing_files);
    is::<PathBuf>(it.set_aside);
}

fn salvage_salvage_error_variants(it: salvage::SalvageError) {
    match it {
        salvage::SalvageError::NotAQueue { path } => is::<PathBuf>(path),
        salvage::SalvageError::InUse { path, holder } => {
            is::<PathBuf>(path);
            is::<String>(holder);
        }
        salvage::SalvageError::OtherOwner { path, owner } => {
            is::<PathBuf>(path);
            is::<u32>(owner);
        }
        salvage::SalvageError::Files(it) => is::<String>(it),
        _ => {}
    }
}

fn call_salvage_queue_dirs(path: impl AsRef<Path>) -> Result<Vec<PathBuf>, salvage::SalvageError> {
    salvage::queue_dirs(path)
}

fn call_salvage_queue(
    dir: impl AsRef<Path>,
) -> Result<Option<salvage::Salvaged>, salvage::SalvageError> {
    salvage::queue(dir)
}

fn core_tls_authority_issue_for_any_host(
    this: &dchan::core::tls::Authority,
    cluster: &str,
) -> Result<dchan::core::tls::Issued, dchan::core::tls::AuthorityError> {
    dchan::core::tls::Authority::issue_for_any_host(this, cluster)
}

fn core_tls_authority_identity_pem(
    this: &dchan::core::tls::Authority,
    issued: &dchan::core::tls::Issued,
) -> String {
    dchan::core::tls::Authority::identity_pem(this, issued)
}

fn core_tls_tls_from_identity_file(
    path: impl Into<PathBuf>,
) -> Result<dchan::core::tls::Tls, dchan::core::tls::TlsError> {
    dchan::core::tls::Tls::from_identity_file(path)
}

fn core_tls_tls_from_identity_pem(
    identity: impl AsRef<[u8]>,
) -> Result<dchan::core::tls::Tls, dchan::core::tls::TlsError> {
    dchan::core::tls::Tls::from_identity_pem(identity)
}

fn core_tls_tls_clusters(this: &dchan::core::tls::Tls) -> Vec<String> {
    dchan::core::tls::Tls::clusters(this)
}

fn core_tls_tls_is_for_any_host(this: &dchan::core::tls::Tls, cluster: &str) -> bool {
    dchan::core::tls::Tls::is_for_any_host(this, cluster)
}

fn core_tls_authority_error_variants(it: dchan::core::tls::AuthorityError) {
    match it {
        dchan::core::tls::AuthorityError::ClusterName { len } => is::<usize>(len),
        _ => {}
    }
}

fn breach_variants(it: Breach) {
    match it {
        Breach::Malformed => {}
        Breach::Late => {}
        Breach::Crowded => {}
        Breach::Unfinished => {}
        Breach::Handshake => {}
        Breach::Version => {}
        Breach::Cluster => {}
        Breach::Transport => {}
        Breach::Name => {}
        Breach::Oneself => {}
        Breach::Outdated => {}
        Breach::Duplicate => {}
        Breach::Stranger => {}
        Breach::Undecodable => {}
        Breach::UnknownLane => {}
        Breach::TooManyLanes => {}
        Breach::Order => {}
        Breach::Credit => {}
        Breach::Future => {}
        Breach::Part => {}
        Breach::TooLarge => {}
        Breach::Unconfirmed => {}
        Breach::Untimely => {}
        Breach::Unanswered => {}
        Breach::Unread => {}
        _ => {}
    }
}

const BREACH_ALL: &'static [Breach] = Breach::ALL;

fn breach_name(this: Breach) -> &'static str {
    Breach::name(this)
}

fn call_context_tracestate(this: &CallContext) -> Option<&str> {
    CallContext::tracestate(this)
}

fn job_snooze<T: Send + 'static>(this: Job<T>, time: Duration) {
    Job::<T>::snooze(this, time)
}

fn positional_match_fields(it: PositionalMatch) {
    is::<Option<Namespace>>(it.channel);
    is::<String>(it.description);
    is::<NodeId>(it.from);
    is::<u64>(it.messages);
    is::<Duration>(it.age);
}

fn broadcasts_fields(it: Broadcasts) {
    is::<bool>(it.tree);
    is::<bool>(it.relay);
}

fn config_fields(it: Config) {
    is::<Broadcasts>(it.broadcasts);
    is::<bool>(it.strict_field_names);
}

fn core_log_limit_take_suppressed(this: &dchan::core::LogLimit) -> Vec<(&'static str, u64)> {
    dchan::core::LogLimit::take_suppressed(this)
}

fn founder_change_fields(it: FounderChange) {
    is::<bool>(it.allows_no_data_dir);
}

fn founder_change_without_data_dir(this: FounderChange) -> FounderChange {
    FounderChange::without_data_dir(this)
}

fn membership_error_variants(it: MembershipError) {
    match it {
        MembershipError::QueuesNotMoved(it) => is::<String>(it),
        _ => {}
    }
}

fn core_membership_status_fields(it: dchan::core::MembershipStatus) {
    is::<bool>(it.lacks_vote);
}

fn memory_network_set_uplink(this: &MemoryNetwork, node: &Addr, bytes_per_second: u64) {
    MemoryNetwork::set_uplink(this, node, bytes_per_second)
}

fn core_broadcast_metrics_fields(it: dchan::core::BroadcastMetrics) {
    is::<u64>(it.relayed_bytes);
    is::<u64>(it.held_bytes);
    is::<u64>(it.referred_bytes);
    is::<usize>(it.trees);
    is::<u64>(it.moves);
    is::<BTreeMap<&'static str, u64>>(it.evictions);
}

fn core_durations_record(this: &mut dchan::core::Durations, time: Duration) {
    dchan::core::Durations::record(this, time)
}

fn core_durations_count(this: &dchan::core::Durations) -> u64 {
    dchan::core::Durations::count(this)
}

fn core_durations_sum(this: &dchan::core::Durations) -> Duration {
    dchan::core::Durations::sum(this)
}

fn metrics_fields(it: Metrics) {
    is::<BTreeMap<Namespace, dchan::core::QueueActivity>>(it.queue_activity);
    is::<BTreeMap<Namespace, String>>(it.queue_faults);
    is::<Option<dchan::core::ReplicaMetrics>>(it.replica);
    is::<Vec<dchan::core::WorkerMetrics>>(it.workers);
    is::<Vec<dchan::core::ServerMetrics>>(it.servers);
    is::<dchan::core::BroadcastMetrics>(it.broadcasts);
}

fn core_peer_metrics_fields(it: dchan::core::PeerMetrics) {
    is::<bool>(it.needed);
}

fn core_queue_activity_fields(it: dchan::core::QueueActivity) {
    is::<Duration>(it.oldest_waiting);
    is::<bool>(it.paused);
    is::<u64>(it.pushed);
    is::<u64>(it.pushes_failed);
    is::<u64>(it.done);
    is::<u64>(it.failed);
    is::<u64>(it.attempts_failed);
    is::<dchan::core::Durations>(it.waits);
    is::<dchan::core::Durations>(it.runs);
    is::<u64>(it.cancelled);
    is::<u64>(it.expired);
    is::<u64>(it.ticks);
    is::<u64>(it.ticks_skipped);
    is::<u64>(it.held_back);
    is::<[Duration; 3]>(it.oldest_by_priority);
}

fn core_queue_leader_metrics_fields(it: dchan::core::QueueLeaderMetrics) {
    is::<usize>(it.in_step);
    is::<usize>(it.catching_up);
    is::<usize>(it.missing);
    is::<bool>(it.full);
    is::<BTreeMap<Namespace, JobCounts>>(it.queues);
    is::<BTreeMap<Namespace, dchan::core::QueueActivity>>(it.queue_activity);
}

fn core_replica_metrics_fields(it: dchan::core::ReplicaMetrics) {
    is::<bool>(it.has_leader);
    is::<Option<String>>(it.fault);
    is::<Option<dchan::core::QueueLeaderMetrics>>(it.leader);
}

fn core_server_metrics_fields(it: dchan::core::ServerMetrics) {
    is::<ReceiverId>(it.id);
    is::<String>(it.service);
    is::<u64>(it.slots);
    is::<u64>(it.running);
    is::<u64>(it.failed);
    is::<dchan::core::Durations>(it.answered);
}

fn core_worker_metrics_fields(it: dchan::core::WorkerMetrics) {
    is::<ReceiverId>(it.id);
    is::<Namespace>(it.namespace);
    is::<u64>(it.slots);
    is::<u64>(it.running);
    is::<u64>(it.done);
    is::<u64>(it.attempts_failed);
    is::<Option<dchan::core::Durations>>(it.runs);
}

fn core_node_positional_matches(this: &dchan::core::Node) -> Vec<PositionalMatch> {
    dchan::core::Node::positional_matches(this)
}

fn core_node_read_stored<T: DeserializeOwned>(
    this: &dchan::core::Node,
    queue: &Namespace,
    message: &dchan::core::StoredMessage,
) -> Result<T, testing::Misfit> {
    dchan::core::Node::read_stored::<T>(this, queue, message)
}

fn open_worker_within<T>(this: OpenWorker<T>, limit: Duration) -> TimedWorker<T> {
    OpenWorker::<T>::within(this, limit)
}

fn timed_worker_at_once<T: DeserializeOwned + Send + 'static>(
    this: TimedWorker<T>,
    jobs: usize,
) -> TimedWorker<T> {
    TimedWorker::<T>::at_once(this, jobs)
}

fn core_worker_activity_fields(it: dchan::core::WorkerActivity) {
    is::<Option<Arc<str>>>(it.unreadable);
}

fn core_identity_is_for_any_host(this: &dchan::core::Identity, cluster: &str) -> bool {
    dchan::core::Identity::is_for_any_host(this, cluster)
}

fn core_identity_is_for_another_cluster(this: &dchan::core::Identity, cluster: &str) -> bool {
    dchan::core::Identity::is_for_another_cluster(this, cluster)
}

fn raft_raft_config_fields(it: raft::RaftConfig) {
    is::<Option<Duration>>(it.start_without_quorum_after);
}

fn raft_surviving_queues_variants(it: raft::SurvivingQueues) {
    match it {
        raft::SurvivingQueues::Absent => {}
        raft::SurvivingQueues::Intact { epoch, last_term, last_index } => {
            is::<u32>(epoch);
            is::<u64>(last_term);
            is::<u64>(last_index);
        }
        raft::SurvivingQueues::Damaged(it) => is::<String>(it),
        _ => {}
    }
}

fn raft_raft_membership_report_start(
    this: raft::RaftMembership,
    status: tokio::sync::watch::Sender<raft::StartStatus>,
) -> raft::RaftMembership {
    raft::RaftMembership::report_start(this, status)
}

fn raft_recovery_survivor(this: &raft::Recovery) -> &raft::Survivor {
    raft::Recovery::survivor(this)
}

fn raft_recovery_error_variants(it: raft::RecoveryError) {
    match it {
        raft::RecoveryError::NotADataDir(it) => is::<PathBuf>(it),
        raft::RecoveryError::NoLog(it) => is::<PathBuf>(it),
        raft::RecoveryError::DataDir(it) => is::<raft::DataDirError>(it),
        _ => {}
    }
}

fn raft_survivor_fields(it: raft::Survivor) {
    is::<NodeId>(it.node);
    is::<Addr>(it.addr);
    is::<ClusterId>(it.cluster);
    is::<Vec<Addr>>(it.founders);
    is::<u64>(it.last_term);
    is::<u64>(it.last_index);
    is::<usize>(it.nodes);
    is::<usize>(it.receivers);
    is::<raft::SurvivingQueues>(it.queues);
}

fn raft_founder_error_variants(it: raft::FounderError) {
    match it {
        raft::FounderError::Unreachable(it) => is::<String>(it),
        raft::FounderError::CertificateNotYetValid(it) => is::<String>(it),
        raft::FounderError::Other(it) => is::<String>(it),
        _ => {}
    }
}

fn raft_quorum_loss_variants(it: raft::QuorumLoss) {
    match it {
        raft::QuorumLoss::FoundersDown => {}
        raft::QuorumLoss::NoElection => {}
        raft::QuorumLoss::RoundTripTooLong { measured, allowed } => {
            is::<Duration>(measured);
            is::<Duration>(allowed);
        }
        raft::QuorumLoss::DataLost { lost, founders } => {
            is::<Vec<Addr>>(lost);
            is::<usize>(founders);
        }
        _ => {}
    }
}

fn raft_start_status_variants(it: raft::StartStatus) {
    match it {
        raft::StartStatus::Connecting => {}
        raft::StartStatus::FoundersMissing(it) => is::<raft::MissingFounders>(it),
        raft::StartStatus::AwaitingProposal(it) => is::<Addr>(it),
        raft::StartStatus::NoCluster(it) => is::<raft::MissingFounders>(it),
        raft::StartStatus::Rejoining(it) => is::<raft::MissingFounders>(it),
        raft::StartStatus::SettingsConflict { founder, reason } => {
            is::<Addr>(founder);
            is::<String>(reason);
        }
        raft::StartStatus::Registering => {}
        raft::StartStatus::NoQuorum(it) => is::<raft::QuorumLoss>(it),
        raft::StartStatus::Started => {}
        _ => {}
    }
}
