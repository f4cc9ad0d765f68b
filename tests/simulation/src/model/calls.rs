//! A call runs at most as often as it allows, ends by its timeout, and fails only for the cause that its error names. A
//! private channel ends with `None` only if it is whole, and with an error only after a panic or a fault. Each server
//! begins the calls to all in order. A majority counts no `Err`, and leaves out no server unless it is a read, which
//! cancels the rest (`docs/calls.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dchan::CallError;

use super::{
    Run, Verdict,
    facts::{Handout, Message, OpenEnd},
    require,
    timeline::{TIMER_SLACK, TRANSIT},
};
use crate::{
    history::{CallMode, End, EndId, Entry, Event, Kind, Offer, Outcome, PrivateEnd, Quorum},
    plan::{FaultKind, MAX_MESSAGE_BYTES},
};

/// More than the memory that a waiting request takes besides its content, in bytes.
const REQUEST_OVERHEAD: usize = 2048;
/// Longer than the timeout of any call of the program.
const MAX_WAIT: Duration = Duration::from_secs(5);

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for request in run.facts.messages.values() {
        if let Offer::Call { within, mode } = request.offer {
            runs(request, mode)?;
            request
                .handouts
                .iter()
                .try_for_each(|one| handler(run, request, one, within, mode))?;
        }
    }
    // On several threads, the history does not show which of two calls was first.
    if run.timeline.is_timed() {
        for server in run.facts.ends.values() {
            if matches!(server.kind, End::Server { .. }) {
                order(run, server)?;
            }
        }
    }
    for Entry { at, process, event } in run.history {
        match event {
            Event::Answered(id, answer) => {
                let error = answer.as_ref().err();
                end_of_call(run, &run.facts.messages[id], *at, error)?;
            }
            Event::Gathered(id, quorum) => {
                require!(is_true(*quorum), "the call {id:?} ends with {quorum:?}");
                rest_of_read(run, &run.facts.messages[id], *at)?;
            }
            Event::PrivateEnded(began, end @ (PrivateEnd::Short | PrivateEnd::SenderLost)) => {
                let has_fault = run.timeline.is_timed() && !run.timeline.is_calm(*began..*at);
                let has_cause = *end == PrivateEnd::SenderLost && has_fault;
                require!(has_cause, "a private channel of {process:?} ends as {end:?} at {at:?}");
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether a call has succeeded exactly if the replies that count came from most of all servers, known or not.
fn is_true(quorum: Quorum) -> bool {
    let Quorum { out_of, counts_errors, successes, errors, is_reached } = quorum;
    let counted = if counts_errors { errors } else { successes };
    is_reached == (counted > out_of / 2)
}

/// Checks that no handler outlasts a read whose quorum was decided at this time.
fn rest_of_read(run: &Run<'_>, request: &Message<'_>, decided: Duration) -> Verdict {
    if !matches!(request.offer, Offer::Call { mode: CallMode::Read, .. }) {
        return Ok(());
    }

    for handout in request.handouts.iter().filter(|handout| handout.ended.is_some()) {
        let deadline = decided.max(handout.began.at) + TRANSIT / 4 + run.plan.transfer_time();
        require!(
            handout.ended_at() <= deadline || !run.timeline.is_calm(request.offered.at..deadline),
            "the read {:?} does not cancel its handler on {:?}",
            request.id,
            handout.end
        );
    }
    Ok(())
}

/// Checks that a server begins each client's calls to all in order, and without gaps.
fn order(run: &Run<'_>, server: &OpenEnd) -> Verdict {
    let mut last_of_client: BTreeMap<EndId, &Message<'_>> = BTreeMap::new();
    for id in &server.messages {
        let next = &run.facts.messages[id];
        if !matches!(next.offer, Offer::Call { mode, .. } if mode.is_to_all()) {
            continue;
        }
        if let Some(last) = last_of_client.insert(next.origin, next) {
            require!(
                last.offered < next.offered,
                "{:?} begins {id:?} after {:?}",
                server.id,
                last.id
            );
            no_gap(run, server, last, next)?;
        }
    }
    Ok(())
}

/// Checks that each quorum call between two requests that a server has begun in a row had a cause to be given up.
fn no_gap(run: &Run<'_>, server: &OpenEnd, last: &Message<'_>, next: &Message<'_>) -> Verdict {
    let handout = next.handouts.iter().find(|one| one.end == server.id);
    let began = handout.expect("the server has begun it").began.at;
    if !run.timeline.is_calm(last.offered.at..began) {
        return Ok(());
    }

    for id in &run.facts.ends[&next.origin].messages {
        let request = &run.facts.messages[id];
        let Offer::Call { within, mode: CallMode::Majority } = request.offer else {
            continue;
        };
        let is_skipped = last.offered < request.offered && request.offered < next.offered;
        if !is_skipped {
            continue;
        }

        let has_cause = request.offered.at + within <= began
            || request.content.len > MAX_MESSAGE_BYTES
            || (request.content.kind == Kind::Refunded && server.is_old())
            || may_lack_memory(run, request, began);
        require!(has_cause, "the quorum call {id:?} leaves out {:?}", server.id);
    }
    Ok(())
}

/// Whether the quorum calls that a request's process has made by this time could fill the memory for one server.
fn may_lack_memory(run: &Run<'_>, request: &Message<'_>, by: Duration) -> bool {
    let mut bytes = 0;
    for other in run.facts.messages.values() {
        let is_quorum = matches!(other.offer, Offer::Call { mode: CallMode::Majority, .. });
        let may_wait = other.offered.at <= by && request.offered.at <= other.offered.at + MAX_WAIT;
        if is_quorum && may_wait && other.process == request.process {
            bytes += (other.content.len + REQUEST_OVERHEAD) as u64;
        }
    }
    bytes >= run.plan.retained() / 4
}

fn runs(request: &Message<'_>, mode: CallMode) -> Verdict {
    let most = match mode {
        CallMode::Once | CallMode::ToCompletion => 1,
        CallMode::Idempotent => 3,
        CallMode::Hedged => 6,
        CallMode::All | CallMode::Majority | CallMode::Read => {
            request.handouts.iter().map(|one| one.process).collect::<BTreeSet<_>>().len()
        }
    };
    let count = request.handouts.len();
    require!(count <= most, "the call {:?} ({mode:?}) runs {count} times", request.id);
    Ok(())
}

fn handler(
    run: &Run<'_>,
    request: &Message<'_>,
    handout: &Handout,
    within: Duration,
    mode: CallMode,
) -> Verdict {
    let (id, timeline) = (request.id, &run.timeline);
    let period = request.offered.at..handout.ended_at();
    if mode == CallMode::ToCompletion {
        let is_stopped =
            timeline.has_fault(FaultKind::Shutdown, Some(handout.process.machine), period);
        let is_cancelled = handout.outcome == Some(Outcome::Cancelled);
        require!(!is_cancelled || is_stopped, "the handler of {id:?} does not run to completion");
    } else if handout.ended.is_some() && timeline.is_calm(period) {
        // The cancellation shares its connection with other messages.
        let is_remote = handout.process != request.process;
        let transfer = if is_remote {
            run.plan.transfer_time()
        } else {
            Duration::ZERO
        };
        // After a quorum, no caller cancels the handler, and its server counts the time from the request's arrival.
        let start = if mode == CallMode::Majority {
            handout.began.at
        } else {
            request.offered.at
        };
        let deadline = start + within + TRANSIT / 4 + transfer;
        require!(handout.ended_at() <= deadline, "the handler of {id:?} outlasts its deadline");
    }
    Ok(())
}

fn end_of_call(
    run: &Run<'_>,
    request: &Message<'_>,
    at: Duration,
    error: Option<&CallError>,
) -> Verdict {
    let (id, timeline) = (request.id, &run.timeline);
    let Offer::Call { within, mode } = request.offer else {
        return Ok(());
    };
    let (period, deadline) = (request.offered.at..at, request.offered.at + within);
    let is_frozen =
        timeline.has_fault(FaultKind::Freeze, Some(request.process.machine), period.clone());
    let is_in_time = at <= deadline + TIMER_SLACK || is_frozen || !timeline.is_timed();
    require!(is_in_time, "the call {id:?} ends at {at:?}, after its timeout");
    let Some(error) = error else {
        return Ok(());
    };
    let has_run = !request.handouts.is_empty() && mode != CallMode::All;
    require!(error.may_have_run() || !has_run, "the call {id:?} has run, but says {error:?}");
    let mut servers = run.facts.consumers(request.channel);
    let has_cause = match error {
        CallError::TimedOut { .. } | CallError::Busy { .. } => {
            at + TIMER_SLACK >= deadline || mode == CallMode::All
        }
        CallError::NoServer { .. } => {
            // A server is recorded before it is registered.
            let is_open = |opened, closing| opened + 2 * TRANSIT < period.start && closing > at;
            let mut servers =
                servers.filter(|end| timeline.end_of(end.process) > at && !end.is_old());
            let is_calm = |opened| timeline.is_calm(opened..at);
            mode == CallMode::All
                || !servers
                    .any(|end| is_open(end.opened.at, end.closing_at()) && is_calm(end.opened.at))
        }
        CallError::ServerLost | CallError::ServerStopped | CallError::NodeStopped { .. } => {
            timeline.is_timed() && !timeline.is_calm(period)
        }
        CallError::Panicked => request.content.kind == Kind::Poison,
        CallError::Unencodable { .. } => request.content.len > MAX_MESSAGE_BYTES,
        CallError::WrongRequest => {
            request.content.kind == Kind::Refunded && servers.any(|end| end.is_old())
        }
        _ => false,
    };
    require!(has_cause, "the call {id:?} ({mode:?}) fails without a cause: {error:?}");
    Ok(())
}
