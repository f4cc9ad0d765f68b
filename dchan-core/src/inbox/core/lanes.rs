//! The lifecycle of incoming lanes: opening, resuming on a new connection, and ending.
//!
//! A sending node opens or resumes a lane with `Attach`. The answer, `Resumed`, names the frame from which it must send
//! again. It ends the lane with `Fin`, and `Closed` tells it how many messages were settled in the end.
//!
//! A lane that has *ended* gets no more messages, but stays until it is *drained*, which means that all of its messages
//! are settled. This node *gives up* a lane by ending it without a `Fin`.

use std::sync::Arc;

use super::{Core, Effect, InLane, State, work::Work};
use crate::{
    NodeId,
    id::{ConnectionNumber, JobOrigin},
    inbox::{LocalSender, Source, StreamEnd, announced_type::AnnouncedTypes},
    lane::{AccountId, Inbound},
    wire::{Attach, Resumed},
};

/// Whether the sending node of a lane that was [lost](Core::sender_lost) may still ask how the lane ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostSender {
    /// Its process only seems to have ended, so it may still have the lane. A worker keeps that until the node has learnt of
    /// its unfinished jobs, which would otherwise lose an attempt. The lane is lost again after `times.lane`.
    MayResume,
    /// The node may connect again, so it gets `Closed` when the lane is removed.
    MayAsk,
    /// Its process has ended, or it has violated the protocol.
    NeverAsks,
}

impl InLane {
    /// Whether the sending node has finished the lane, and waits until its messages are taken.
    fn awaits_acks(&self) -> bool {
        self.ended && !self.work.is_given_up() && !self.inbound.is_drained()
    }
}

impl Core {
    /// Adds a lane of another node, and answers its `Attach`. `None` if the receiver accepts no new lanes.
    pub(crate) fn open(
        &mut self,
        source: Source,
        connection: ConnectionNumber,
        attach: &Attach,
    ) -> Option<AccountId> {
        if self.state != State::Open {
            return None;
        }

        let account = self.add_lane(source);
        self.attach(account, connection, attach);
        Some(account)
    }

    /// Adds a lane that has neither a connection nor credit yet.
    fn add_lane(&mut self, source: Source) -> AccountId {
        let account = self.window.add();
        let expects_closed = matches!(source, Source::Remote { .. });
        let lane = InLane {
            source,
            inbound: Inbound::default(),
            ended: false,
            expects_closed,
            stream_end: StreamEnd::default(),
            work: Work::default(),
            types: AnnouncedTypes::default(),
        };

        self.lanes.insert(account, lane);
        self.on_sender();
        account
    }

    /// Sets the origin from which the ids of a lane's jobs are derived. The sending side uses the same origin, so the
    /// ids need not be sent (protocol rule 26).
    pub(crate) fn set_job_origin(&mut self, account: AccountId, origin: JobOrigin) {
        if let Some(lane) = self.lanes.get_mut(&account) {
            lane.work.set_origin(origin);
        }
    }

    /// Moves a lane to `connection`, if that is newer than its last one, and answers its `Attach`. If this node has
    /// given the lane up, and no job of it is left, the sending node learns instead how the lane ended, as soon as the
    /// stored messages are taken.
    pub(crate) fn attach(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        attach: &Attach,
    ) {
        let is_open = self.state == State::Open;
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };

        // An ended lane is revived if its sending node still needs acknowledgements or job outcomes. That node repeats
        // its `Fin`, if it has sent one. Even if this node has given the lane up, the `Attach` shows that the sending
        // node has not.
        if lane.work.must_report() || lane.awaits_acks() {
            lane.ended = false;
            lane.work.recover();
        }
        if lane.ended {
            self.remove_if_drained(account);
            return;
        }

        let Source::Remote { lane: id, upstream, .. } = lane.source.clone() else {
            return;
        };
        let is_newest = lane.inbound.attach(connection, attach.settled);
        if !is_newest {
            // A newer connection has replaced this one.
            return;
        }
        lane.work.return_forgotten(|number| upstream.is_late(id, number));

        // This is read under the same lock as the switch to the new connection, after which frames of the old one are
        // dropped (protocol rule 11). Otherwise such a frame could be accepted in between, and the sending node would
        // send it again.
        let next_frame = lane.inbound.next_frame();

        // A worker lends slots only to a lane in which a job is waiting: see `attach_worker`.
        let wants_credit = attach.wanting && is_open;
        self.window.attach(account, wants_credit && !self.is_worker);
        if !is_open {
            self.window.hold_back(account, true);
        }
        self.balance(Some(account));
        let credit = self.credit_of(account, id);

        self.effects.push(Effect::Kind(upstream.clone(), connection, id, self.kind()));
        // The answer is an effect, so that later effects cannot overtake it. The sending node ignores credit and
        // reports that arrive before the answer.
        let resumed = Resumed { next_frame, largest: self.max_message, credit };
        self.effects.push(Effect::Resumed(upstream.clone(), connection, resumed));
        self.attach_worker(account);
        if !is_open {
            // `Stop` follows the answer, so that messages which the last connection lost go to other receivers, too.
            self.effects.push(Effect::Stop(upstream, connection, id));
        }

        // The receiver may be working through a batch that came through an earlier connection. The messages that it
        // takes are acknowledged with a heartbeat, which must now come from this connection.
        self.schedule_flush();
    }

    /// Adds a lane of a sender in this process. `None` if the receiver accepts no new lanes.
    pub(crate) fn open_local(
        &mut self,
        node: NodeId,
        sender: Arc<dyn LocalSender>,
    ) -> Option<AccountId> {
        if self.state != State::Open {
            return None;
        }

        let account = self.add_lane(Source::Local { node, sender });
        // A plain receiver grants credit in advance. A worker lends a slot only to a lane in which a job is waiting.
        self.window.attach(account, !self.is_worker);
        self.window.offer_standing_slots(account);
        self.balance(None);
        Some(account)
    }

    /// Takes an incoming lane out of its connection, which is gone. Its unused credit is free for other lanes, and
    /// messages that have arrived stay.
    pub(crate) fn detach(&mut self, account: AccountId) {
        if let Some(lane) = self.lanes.get_mut(&account) {
            lane.inbound.detach();
            self.window.detach(account);
            self.balance(None);
            self.finish_closing();
        }
    }

    /// Handles `Fin` from the sending node: the lane ends, and messages that have arrived are still delivered.
    pub(crate) fn on_fin(&mut self, account: AccountId, connection: ConnectionNumber) {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };

        lane.inbound.on_fin(connection);
        if lane.inbound.is_finished() {
            self.end_lane(account);
        }
    }

    /// Ends a lane whose sending node is gone, was unreachable for too long, has abandoned the lane or has violated the
    /// protocol. Buffered messages are still delivered, jobs that finish from now on are [late](Upstream::done_late),
    /// and the loss is reported to the receiver if it asked for that.
    pub(crate) fn sender_lost(&mut self, account: AccountId, sender: LostSender) {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };
        lane.inbound.abandon();

        // Finished jobs whose reports are unconfirmed may still count, if the sending node hears of them before another
        // worker finishes them (protocol rule 26).
        let done = lane.work.give_up();
        if let Source::Remote { lane: id, upstream, .. } = &lane.source
            && !done.is_empty()
        {
            upstream.done_late(lane.inbound.newest(), *id, &done);
        }
        lane.work.may_resume = sender == LostSender::MayResume && !self.answers_calls;
        if sender == LostSender::NeverAsks {
            lane.expects_closed = false;
        }

        if !lane.ended {
            lane.stream_end =
                StreamEnd { is_lost: true, may_resume: sender != LostSender::NeverAsks };
        }

        let node = lane.source.node();
        // Each node is reported once for all of its lanes, so there are no more entries than peers.
        if self.report_lost && !lane.ended && !self.lost.contains(&node) {
            self.lost.push_back(node);
        }

        self.end_lane(account);
    }

    /// Gives up a lane that still has outcomes to report, but is in no connection. The caller has found that the
    /// sending node has been connected again for `times.lane` without resuming the lane, and so has forgotten it.
    pub(crate) fn give_up_detached_jobs(&mut self, account: AccountId) {
        if let Some(lane) = self.lanes.get(&account)
            && lane.work.must_report()
            && !lane.inbound.has_connection()
        {
            self.sender_lost(account, LostSender::MayAsk);
        }
    }

    /// Ends the lane of a sender in this process, which sends nothing more.
    pub(crate) fn finish_local(&mut self, account: AccountId) {
        if self.lanes.contains_key(&account) {
            self.end_lane(account);
        }
    }

    /// Marks a lane as ended, and frees its unused credit. It is removed when its last message is settled, and no
    /// outcome of a job must still be confirmed.
    pub(super) fn end_lane(&mut self, account: AccountId) {
        if let Some(lane) = self.lanes.get_mut(&account) {
            lane.ended = true;
        }
        if self.answers_calls {
            // A server delays its reports, and the lane cannot be removed before they are confirmed.
            self.send_credit(account);
        }

        self.window.detach(account);
        self.remove_if_drained(account);
        self.balance(None);
        self.finish_closing();
        self.wake();
    }

    /// Removes a lane if it has ended, all of its messages are settled, and no outcome of a job must still be
    /// confirmed. Tells its sending node how it ended.
    pub(super) fn remove_if_drained(&mut self, account: AccountId) {
        let Some(lane) = self.lanes.get(&account) else {
            return;
        };
        let is_over = lane.ended && lane.inbound.is_drained() && lane.work.is_over();
        if !is_over || lane.work.keeps_unfinished_jobs() {
            return;
        }

        let stream_end = lane.stream_end;
        self.effects.extend(lane.closed_effect());
        self.note_uncounted(account);
        self.lanes.remove(&account);
        self.end_broadcasts(account, stream_end);
        self.pending_acks.retain(|pending| *pending != account);
        self.window.remove(account);
    }
}
