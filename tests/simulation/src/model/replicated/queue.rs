//! What the history says of one replicated queue: its jobs, the changes to it, and the answers that it gave.

use std::{collections::BTreeMap, time::Duration};

use dchan::{JobId, JobStatus};

use super::{Period, attempts::may_be_forgotten};
use crate::{
    history::{
        Answer, Change, Effect, Entry, Event, Offer, Outcome, ProcessId, PushOptions, PushResult,
    },
    model::{
        Run,
        facts::Message,
        timeline::{FOREVER, TRANSIT},
    },
    plan::ChannelPlan,
};

pub(super) struct Queue<'a> {
    pub(super) run: &'a Run<'a>,
    pub(super) plan: &'a ChannelPlan,
    pub(super) jobs: Vec<Job<'a>>,
    /// In the order in which they began.
    pub(super) changes: Vec<Request>,
    pub(super) answers: Vec<Answered<'a>>,
    /// From when on the queue certainly has the attempts of its plan, if it has begun with more.
    pub(super) lowered_at: Option<Duration>,
}

pub(super) struct Job<'a> {
    pub(super) message: &'a Message<'a>,
    pub(super) options: PushOptions,
    /// Its push has returned `Added`, and no recovery can have lost it.
    pub(super) is_stored: bool,
    pub(super) may_be_stored: bool,
    /// When the job was certainly in the queue. It starts at [`FOREVER`] if that is never certain.
    pub(super) surely_present: Period,
    pub(super) maybe_present: Period,
}

/// A request for a change.
pub(super) struct Request {
    pub(super) change: Change,
    pub(super) effect: Effect,
    /// When it can have taken effect.
    pub(super) period: Period,
    process: ProcessId,
}

pub(super) struct Answered<'a> {
    pub(super) process: ProcessId,
    pub(super) period: Period,
    pub(super) answer: &'a Answer,
}

impl<'a> Queue<'a> {
    pub(super) fn of(run: &'a Run<'a>, plan: &'a ChannelPlan) -> Self {
        let answered = |entry: &'a Entry| match &entry.event {
            Event::Asked(queue, since, answer) if *queue == plan.name => {
                Some(Answered { process: entry.process?, period: *since..entry.at, answer })
            }
            _ => None,
        };
        let answers = run.history.iter().filter_map(answered).collect();
        let changes = requests(run, plan.name);
        let lowered_at = plan.attempts_from.map(|_| lowered_at(run, plan.name));
        let mut queue = Self { run, plan, jobs: Vec::new(), changes, answers, lowered_at };
        let pushed = run.facts.replicated().filter(|message| message.channel == plan.name);
        queue.jobs = pushed.filter_map(|message| queue.job(message)).collect();
        queue
    }

    /// Returns the requests that may have discarded a job, or another one with its id.
    pub(super) fn discards(&self, job: &Job<'_>) -> impl Iterator<Item = &Request> {
        self.requests(Change::Discard(job.options.id), job.message.offered.at)
    }

    /// Like [`discards`](Self::discards), for retries.
    pub(super) fn retries(&self, job: &Job<'_>) -> impl Iterator<Item = &Request> {
        self.requests(Change::Retry(job.options.id), job.message.offered.at)
    }

    /// Returns the requests for this change that may have taken effect at or after a time.
    pub(super) fn requests(
        &self,
        change: Change,
        since: Duration,
    ) -> impl Iterator<Item = &Request> {
        let all = self.changes.iter().filter(move |request| request.change == change);
        all.filter(move |request| request.effect != Effect::None && request.period.end >= since)
    }

    /// Returns the states that the queue has reported for a job with an id of its own, unless a recovery can have undone
    /// them.
    pub(super) fn states(&self, id: JobId) -> impl Iterator<Item = (&Period, JobStatus)> {
        self.answers
            .iter()
            .filter_map(move |Answered { period, answer, .. }| match answer {
                Answer::Status(job, status) if *job == id && !PushOptions::is_shared(id) => {
                    (!self.run.timeline.may_rewind(period)).then_some((period, *status))
                }
                _ => None,
            })
    }

    /// Returns since when the queue was certainly paused, if it was during the whole period.
    pub(super) fn paused_since(&self, period: &Period) -> Option<Duration> {
        let pauses = self.requests(Change::Pause, Duration::ZERO).filter(|pause| {
            let mut resumes = self.requests(Change::Resume, pause.period.start);
            pause.effect == Effect::Applied
                && pause.period.end < period.start
                && resumes.all(|resume| resume.period.start > period.end)
        });
        pauses.map(|pause| pause.period.end).min()
    }

    fn job(&self, message: &'a Message<'a>) -> Option<Job<'a>> {
        let Offer::Push(options) = message.offer else {
            return None;
        };
        let pushing = message.offered.at..message.returned_at();
        let is_added = matches!(message.push, Some(PushResult::Added(_)));
        let mut job = Job {
            message,
            options,
            is_stored: is_added && !self.run.timeline.may_rewind(&pushing),
            may_be_stored: is_added || matches!(message.push, None | Some(PushResult::Unconfirmed)),
            surely_present: FOREVER..FOREVER,
            maybe_present: pushing.start..FOREVER,
        };
        if job.is_stored {
            let discards = self.discards(&job).map(|discard| discard.period.start);
            let first = discards.chain(message.done().map(|done| done.at)).min();
            job.surely_present = pushing.end..first.unwrap_or(FOREVER);
        }
        job.maybe_present.end = self.surely_over(&job).unwrap_or(FOREVER);
        Some(job)
    }

    /// Returns a time by which the job has certainly left the queue for good.
    fn surely_over(&self, job: &Job<'_>) -> Option<Duration> {
        let (timeline, id) = (&self.run.timeline, job.options.id);
        let done = job.message.handouts.iter().filter(|one| one.outcome == Some(Outcome::Done));
        let done = done.filter(|one| !may_be_forgotten(self.run, job.message, one, FOREVER));
        let done = done.map(|one| one.began.at..one.ended_at() + TRANSIT);
        let done = done.filter(|period| timeline.is_calm(period.clone())).map(|period| period.end);
        let discarded = self.discards(job).filter(|it| it.effect == Effect::Applied);
        let discarded = discarded.filter(|_| !PushOptions::is_shared(id)).map(|it| it.period.end);
        let seen = self
            .states(id)
            .filter(|(_, it)| matches!(it, JobStatus::Done | JobStatus::Cancelled));
        done.chain(discarded).chain(seen.map(|(period, _)| period.end)).min()
    }
}

impl Job<'_> {
    /// Returns whether two jobs have the same id, and whether they have the same unique key.
    pub(super) fn collides(&self, other: &Job<'_>) -> (bool, bool) {
        let (a, b) = (self.options, other.options);
        (a.id == b.id, a.unique.is_some() && a.unique == b.unique)
    }
}

fn requests(run: &Run<'_>, name: &str) -> Vec<Request> {
    let mut all = BTreeMap::<u64, Request>::new();
    for Entry { at, process, event } in run.history {
        match (event, *process) {
            (&Event::Changing(number, queue, change), Some(process)) if queue == name => {
                let (effect, period) = (Effect::Unknown, *at..FOREVER);
                all.insert(number, Request { change, effect, period, process });
            }
            (&Event::Changed(number, _, effect), _) if effect != Effect::Unknown => {
                let Some(request) = all.get_mut(&number) else {
                    continue;
                };
                (request.effect, request.period.end) = (effect, *at);
                let (process, began) = (request.process, request.period.start);
                if effect == Effect::Applied {
                    // The changes of one node take effect in their order, or never.
                    let earlier = all.values_mut().filter(|it| it.process == process);
                    earlier
                        .filter(|it| it.period.start < began)
                        .for_each(|it| it.period.end = it.period.end.min(*at));
                }
            }
            _ => {}
        }
    }
    for request in all.values_mut().filter(|request| request.effect == Effect::Applied) {
        if run.timeline.may_rewind(&request.period) {
            request.effect = Effect::Unknown;
        }
    }
    all.into_values().collect()
}

fn lowered_at(run: &Run<'_>, name: &str) -> Duration {
    let mut entries = run.history.iter();
    let first =
        entries.find(|it| matches!(it.event, Event::AttemptsLowered(queue) if queue == name));
    first.map_or(FOREVER, |entry| entry.at)
}
