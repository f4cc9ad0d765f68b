//! The list, and who keeps it.

use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use dchan::core::{
    Addr, Boot, Change, ClusterId, Context, Incarnation, LinkState, Links, Me, Membership,
    MembershipError, MembershipStatus, Namespace, NodeEntry, NodeId, Question, ReceiverId,
    Requests, Sample, StaticMembership, Timers, Version, View,
};
use imbl::OrdMap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};

use super::{has, is};

pub fn static_membership_new() -> Arc<StaticMembership> {
    StaticMembership::new()
}

pub fn static_membership_member(this: &Arc<StaticMembership>) -> Arc<dyn Membership> {
    StaticMembership::member(this)
}

pub fn static_membership_change(this: &StaticMembership, changes: &[Change]) -> Version {
    StaticMembership::change(this, changes)
}

pub async fn membership_start(
    this: &dyn Membership,
    context: Context,
) -> Result<(), MembershipError> {
    Membership::start(this, context).await
}

pub async fn membership_apply(
    this: &dyn Membership,
    changes: Vec<Change>,
) -> Result<Version, MembershipError> {
    Membership::apply(this, changes).await
}

pub fn membership_view(this: &dyn Membership) -> watch::Receiver<Arc<View>> {
    Membership::view(this)
}

pub fn membership_status(this: &dyn Membership) -> MembershipStatus {
    Membership::status(this)
}

pub async fn membership_leave(
    this: &dyn Membership,
    within: Duration,
) -> Result<(), MembershipError> {
    Membership::leave(this, within).await
}

pub fn change_variants(it: Change) {
    match it {
        Change::Node { id, entry } => is::<(NodeId, NodeEntry)>((id, entry)),
        Change::NodeGone { id, incarnation } => is::<(NodeId, Incarnation)>((id, incarnation)),
        Change::Receiver { namespace, id, node } => {
            is::<(Namespace, ReceiverId, NodeId)>((namespace, id, node))
        }
        Change::ReceiverGone { namespace, id } => is::<(Namespace, ReceiverId)>((namespace, id)),
        _ => {}
    }
}

pub fn context_fields(it: Context) {
    let Context { me, requests, questions, links, timers } = it;
    is::<(Me, Requests, mpsc::Receiver<Question>, watch::Receiver<Links>, Timers)>((
        me, requests, questions, links, timers,
    ));
}

pub fn me_fields(it: Me) {
    let Me { id, boot, incarnation, addr, tags } = it;
    is::<(NodeId, Boot, Incarnation, Addr, OrdMap<String, String>)>((
        id,
        boot,
        incarnation,
        addr,
        tags,
    ));
}

pub fn link_state_fields(it: LinkState) {
    let LinkState { boot, alive, version, round_trip } = it;
    is::<(Boot, bool, Version, Option<Duration>)>((boot, alive, version, round_trip));
}

pub fn membership_error_variants(it: MembershipError) {
    match it {
        MembershipError::Refused(it) => is::<String>(it),
        MembershipError::NotFound(it) => is::<String>(it),
        MembershipError::Unknown(it) => is::<String>(it),
        MembershipError::TooLarge { len, max } => is::<(usize, usize)>((len, max)),
        MembershipError::Storage(it) => is::<Box<dyn std::error::Error + Send + Sync>>(it),
        MembershipError::Stopped => {}
        _ => {}
    }
}

pub fn membership_status_fields(it: MembershipStatus) {
    is::<(bool, u64, u64, Option<String>, bool, Vec<Sample>)>((
        it.quorum,
        it.term,
        it.leader_changes,
        it.fault,
        it.stopped,
        it.samples,
    ));
}

pub fn sample_fields(it: Sample) {
    let Sample { name, help, label, value } = it;
    is::<(&'static str, &'static str, Option<(&'static str, &'static str)>, f64)>((
        name, help, label, value,
    ));
}

pub fn view_fields(it: View) {
    is::<(
        Version,
        Option<ClusterId>,
        Option<NodeId>,
        OrdMap<NodeId, NodeEntry>,
        OrdMap<(Namespace, ReceiverId), NodeId>,
    )>((it.version, it.cluster, it.leader, it.nodes, it.receivers));
}

pub fn node_entry_fields(it: NodeEntry) {
    let NodeEntry { addr, boot, incarnation, tags } = it;
    is::<(Addr, Boot, Incarnation, OrdMap<String, String>)>((addr, boot, incarnation, tags));
}

pub fn view_of_cluster(cluster: ClusterId) -> View {
    View::of_cluster(cluster)
}

pub fn view_is_sound(this: &View) -> bool {
    View::is_sound(this)
}

pub fn view_receivers_of(
    this: &View,
    namespace: &Namespace,
) -> impl Iterator<Item = (ReceiverId, NodeId)> {
    View::receivers_of(this, namespace)
}

pub fn view_receivers_on(
    this: &View,
    node: NodeId,
) -> impl Iterator<Item = &(Namespace, ReceiverId)> {
    View::receivers_on(this, node)
}

pub fn view_apply(this: &mut View, changes: &[Change]) {
    View::apply(this, changes);
}

has!(StaticMembership: Send + Debug);
has!(Change: Send + Clone + Debug + PartialEq + Eq + Serialize + DeserializeOwned);
has!(Context: Send + Debug);
has!(Me: Send + Clone + Debug);
has!(Links: Send);
has!(LinkState: Send + Clone + Debug + PartialEq + Eq);
has!(MembershipError: Send + Debug + Error);
has!(MembershipStatus: Send + Clone + Debug + PartialEq + Serialize);
has!(Sample: Send + Clone + Debug + PartialEq + Serialize);
has!(Version: Send);
has!(View: Send + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(NodeEntry: Send + Clone + Debug + PartialEq + Eq + Serialize + DeserializeOwned);
