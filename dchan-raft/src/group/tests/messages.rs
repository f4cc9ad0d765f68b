//! Messages that no member would send are refused, and the member goes on.

use bytes::Bytes;
use dchan_core::{NodeId, internal::NodeService};
use openraft::{EntryPayload, raft::AppendEntriesRequest};

use super::cluster::{Cluster, WAIT, secs};
use crate::{
    group::{
        disk::checkpoint::Header,
        network::{
            AskError, ask,
            messages::{self, Append, Request, Response, Rpc},
        },
        store::transfer::Part,
        types::{Entry, Host, LogId, Membership, StoredMembership, Vote, log_id},
    },
    types::{lineage::Lineage, wire::VoteRequest},
};

fn append(vote: Vote, prev: LogId, entries: Vec<Entry>, commit: Option<LogId>) -> Rpc {
    let request =
        AppendEntriesRequest { vote, prev_log_id: Some(prev), entries, leader_commit: commit };
    Rpc::Append(Append { time: 0, needed_from: 0, may_refuse: false, request })
}

fn header(last: LogId) -> Header {
    let voters = Membership::from(std::collections::BTreeMap::from([(5, Host::default())]));
    let membership = StoredMembership::new(Some(log_id(0, 0)), voters);
    Header { applied: Some(last), membership, next_blob: 10, ..Header::default() }
}

#[tokio::test(start_paused = true)]
async fn impossible_requests_are_refused() {
    let mut cluster = Cluster::running(3).await;
    let ((_, term), to) = (cluster.leader().await, NodeId(cluster.followers().await[0]));
    let (process, node) = cluster.start_node(4, false).await;
    let send =
        async |request| process.clone().run(ask(&node, to, &request, secs(2), secs(2))).await;
    let Ok(Response::Report(report)) = send(Request::Survey).await else {
        panic!("no report")
    };
    let (group, member) = (report.standing.group().unwrap(), report.member);
    let (leader, far) = (Vote::new_committed(50, 5), log_id(40, 100));
    let blank = |log_id| vec![Entry { log_id, payload: EntryPayload::Blank }];
    let nobody =
        Entry { log_id: log_id(50, 101), payload: EntryPayload::Membership(Membership::default()) };
    let offer = |header| Rpc::Offer { transfer: 1, vote: leader, header, size: 100 };
    let part = |part| Rpc::Part { transfer: 1, number: 0, part };
    let cases = [
        (append(Vote::new(50, 5), far, vec![], None), "wrong kind"),
        (append(Vote::new_committed(50, member), far, vec![], None), "its receiver"),
        (append(Vote::new_committed(1 << 40, 5), far, vec![], None), "term that is out of range"),
        (append(leader, log_id(40, u64::MAX), vec![], None), "number that is out of range"),
        (append(leader, far, blank(log_id(50, 102)), None), "does not follow"),
        (append(leader, far, blank(log_id(39, 101)), None), "does not follow"),
        (append(leader, far, blank(log_id(51, 101)), None), "later term"),
        (append(leader, far, vec![nobody], None), "without voters"),
        (append(leader, far, vec![], Some(log_id(39, 500))), "commit index"),
        (Rpc::Vote(VoteRequest::new(leader, None)), "wrong kind"),
        (offer(Header::default()), "snapshot of nothing"),
        (part(Part::State(Bytes::new())), "does not belong"),
        (Rpc::Install { transfer: 1, parts: 0 }, "does not belong"),
    ];
    let after_offers = [
        (part(Part::State(vec![0; 101].into())), "more bytes"),
        (part(Part::Blobs(vec![(10, 0, Bytes::new())])), "out of order"),
        (part(Part::Blobs(vec![(1, 1, Bytes::new())])), "checksum"),
        (part(Part::Lineage(Lineage::default())), "does not fit"),
        (Rpc::Install { transfer: 1, parts: 0 }, "state is not valid"),
    ];
    let cases = cases
        .into_iter()
        .map(|case| (false, case))
        .chain(after_offers.map(|case| (true, case)));
    for (is_offered, (rpc, expected)) in cases {
        if is_offered {
            send(Request::Member { group, member, rpc: offer(header(far)) }).await.unwrap();
        }
        let answer = send(Request::Member { group, member, rpc }).await;
        assert!(
            matches!(&answer, Err(AskError::Refused(why)) if why.contains(expected)),
            "{expected}: {answer:?}"
        );
    }
    for garbage in [&[][..], &[1], &[2, 0, 0], &[1, 1, 0], &[1, 0, 0, 0], &[1, 0, 4, 0xff, 0xff]] {
        let garbage = Bytes::copy_from_slice(garbage);
        let asked = node.ask_node::<_, Bytes>(to, NodeService::GroupStatus, garbage, secs(2));
        let answer = process.clone().run(asked).await.unwrap();
        assert!(matches!(messages::decode(&answer), Some(Response::Refused(_))));
    }
    cluster.add(10..12, 10).await;
    cluster.check().await;
    assert!(term.has_lease());
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_contradicts_a_committed_entry_makes_a_member_set_its_replica_aside() {
    let (vote, wrong) = (Vote::new_committed(50, 5), log_id(40, 2));
    let offer = Rpc::Offer { transfer: 1, vote, header: header(wrong), size: 100 };
    for rpc in [append(vote, wrong, vec![], None), offer] {
        let mut cluster = Cluster::running(3).await;
        let to = cluster.followers().await[0];
        let (process, node) = cluster.start_node(4, false).await;
        let send = async |request| {
            process.clone().run(ask(&node, NodeId(to), &request, secs(2), secs(2))).await
        };
        let Ok(Response::Report(report)) = send(Request::Survey).await else {
            panic!("no report")
        };
        let (group, member) = (report.standing.group().unwrap(), report.member);
        let answer = send(Request::Member { group, member, rpc }).await;
        assert!(
            matches!(&answer, Err(AskError::Refused(why)) if why.contains("contradicts a committed")),
            "{answer:?}"
        );
        WAIT.until("it is set aside", || cluster.machines[&to].has("/replicated/diverged-1"))
            .await;
        cluster.check().await;
    }
}
