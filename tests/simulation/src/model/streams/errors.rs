//! A stream fails only for the cause that its error names, and its timeouts are neither early nor late.

use std::{ops::Range, time::Duration};

use dchan::{CallError, ItemError};

use super::{
    facts::{Handler, Server, Stream, Streams},
    longest_transit,
};
use crate::{
    history::{Ending, HandlerEnd, Kind, Reader},
    model::{
        Run, Verdict, require,
        timeline::{TIMER_SLACK, TRANSIT, meet},
    },
    plan::FaultKind,
};

/// A stream that has ended with an error.
struct Failure<'a> {
    run: &'a Run<'a>,
    streams: &'a Streams<'a>,
    stream: &'a Stream<'a>,
    /// The call or the `recv` that has returned the error.
    wait: Range<Duration>,
}

pub(super) fn check(run: &Run<'_>, streams: &Streams<'_>, stream: &Stream<'_>) -> Verdict {
    let Some((wait, Err(error))) = stream.over.clone() else {
        return Ok(());
    };

    let number = stream.number;
    require!(
        error.may_have_run() || stream.handlers.is_empty(),
        "the stream {number} has run, but says {error:?}"
    );

    let failure = Failure { run, streams, stream, wait };
    require!(failure.has_cause(error), "the stream {number} fails without a cause: {error:?}");
    require!(!failure.is_late(error), "the stream {number} fails too late: {error:?}");
    Ok(())
}

impl Failure<'_> {
    fn has_cause(&self, error: &CallError) -> bool {
        let Self { run, stream, .. } = self;
        let mut sources = stream.possible_sources();
        match error {
            CallError::NoServer { .. } => self.steady_servers().is_empty(),
            CallError::Busy { .. } | CallError::TimedOut { .. } => {
                stream.got.is_empty()
                    && self.wait.end + TIMER_SLACK >= stream.called.at + stream.options.within
                    && self.may_lack_slot()
            }
            CallError::ItemTimedOut { within } => {
                let since = if self.may_be_retried() {
                    stream.called.at
                } else {
                    self.wait.start
                };
                stream.options.item_within == Some(*within)
                    && self.wait.end + TIMER_SLACK >= since + *within
                    && self.may_lack_item()
            }
            CallError::HandlerFailed { reason } => sources.any(|handler| {
                handler.has_ended_as(HandlerEnd::ReturnedErr)
                    && *reason == handler.number.to_string()
                    && stream.has_all_of(handler)
            }),
            CallError::Panicked => sources.any(|handler| {
                handler.has_ended_as(HandlerEnd::Panicked) && stream.has_all_of(handler)
            }),
            CallError::Unread { within } => {
                sources.any(|handler| self.was_unread(handler, *within))
            }
            CallError::AnswerTooLarge { .. } => sources.any(|handler| {
                let next = handler.items.get(stream.got.len());
                next.is_some_and(|item| item.content.len > run.plan.max_message)
            }),
            CallError::WrongAnswer { is_encoded: true } => sources.any(|handler| {
                let next = handler.items.get(stream.got.len());
                stream.options.is_old && next.is_some_and(|it| it.content.kind == Kind::Refunded)
            }),
            CallError::ServerLost | CallError::StreamBroken => self.may_lose_server(),
            CallError::ServerStopped => self.may_lose_server() && self.has_had_grace(),
            CallError::NodeStopped { .. } => {
                let machine = Some(stream.process.machine);
                run.timeline.has_fault(FaultKind::Shutdown, machine, self.period())
            }
            _ => false,
        }
    }

    fn is_late(&self, error: &CallError) -> bool {
        let Self { run, stream, wait, .. } = self;
        let limit = match *error {
            CallError::Busy { .. } | CallError::TimedOut { .. } => stream.options.within,
            // Before a handler has begun, this error also takes a silent server.
            CallError::ItemTimedOut { within } if wait.start > stream.called.at => within,
            _ => return false,
        };

        // Each try has the whole time, and only a caller that waits uses it up.
        let is_frozen =
            run.timeline
                .has_fault(FaultKind::Freeze, Some(stream.process.machine), wait.clone());
        let is_comparable = run.timeline.is_timed()
            && !is_frozen
            && !self.may_be_retried()
            && stream.options.reader != Reader::Impatient;
        is_comparable && wait.end > wait.start + limit + TIMER_SLACK
    }

    fn may_be_retried(&self) -> bool {
        self.stream.options.retries > 0 && self.stream.got.is_empty()
    }

    fn period(&self) -> Range<Duration> {
        self.stream.called.at..self.wait.end
    }

    fn is_calm(&self) -> bool {
        self.run.timeline.is_calm(self.period())
    }

    fn steady_servers(&self) -> Vec<&Server> {
        self.streams
            .steady_servers(self.run, self.stream.options.service, self.period())
    }

    /// Whether the stream may have found no slot in time. The circuit breaker can make it wait for one full server while
    /// another is idle.
    fn may_lack_slot(&self) -> bool {
        let Self { run, streams, stream, .. } = self;
        let is_hurried = stream.options.within <= 2 * longest_transit(run);
        if is_hurried || self.may_be_retried() || self.steady_servers().is_empty() {
            return true;
        }

        let period = self.period();
        let may_be_full = |server: &Server| {
            let handlers = streams.handlers_on(server.number);
            let running = handlers.filter(|(_, it)| meet(&(it.began.at..it.ended_at()), &period));
            server.options.service == stream.options.service
                && running.count() >= server.options.slots
        };
        streams.servers.values().any(may_be_full)
    }

    /// Whether the handler had neither offered the next item nor ended, in time for that to arrive.
    fn may_lack_item(&self) -> bool {
        let Some(handler) = self.stream.last_source() else {
            return self.may_be_retried() || !self.is_calm();
        };

        let next = handler.items.get(self.stream.got.len());
        let ready = next.map_or(handler.ended_at(), |item| item.offered);
        // The item may need credit first.
        let due = ready.max(self.wait.start) + 2 * longest_transit(self.run);
        self.wait.end <= due || !self.is_calm()
    }

    /// Whether a handler has waited for room as long as its server allows, and its caller may be to blame.
    fn was_unread(&self, handler: &Handler<'_>, within: Duration) -> bool {
        let Some((item, ItemError::Unread { .. })) = handler.refusal() else {
            return false;
        };

        let has_waited = item.sent.is_some_and(|(refused, _)| {
            refused.at + TIMER_SLACK >= item.offered + within
                && within == self.streams.servers[&handler.server].options.unread_within
        });
        let always_reads = matches!(self.stream.options.reader, Reader::Prompt | Reader::Impatient);
        let must_have_room =
            always_reads && within > 2 * longest_transit(self.run) && self.is_calm();
        has_waited && !must_have_room && self.stream.has_all_of(handler)
    }

    /// Whether a fault may have cost the stream its server. A shutdown that ends in good time is no such fault.
    fn may_lose_server(&self) -> bool {
        let timeline = &self.run.timeline;
        let is_drained = self.stream.last_source().is_some_and(|Handler { process, .. }| {
            let kinds = [FaultKind::Shutdown];
            matches!(timeline.ending(*process), Some((_, Ending::ShutDown { is_clean: true })))
                && *process != self.stream.process
                && timeline.is_calm_apart_from(self.period(), process.machine, &kinds)
        });
        timeline.is_timed() && !self.is_calm() && !is_drained
    }

    /// Whether the server's node has shut down, and has given the handler its time.
    fn has_had_grace(&self) -> bool {
        let timeline = &self.run.timeline;
        match self.stream.last_source() {
            Some(handler) if timeline.has_only_shutdowns(self.period()) => {
                timeline.end_of_grace(handler.process) <= self.wait.end + TRANSIT / 10
            }
            _ => timeline.has_fault(FaultKind::Shutdown, None, Duration::ZERO..self.wait.end),
        }
    }
}
