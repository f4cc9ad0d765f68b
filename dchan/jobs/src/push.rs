//! All that a push says about its job, and its forms on the wire and in the log.
//!
//! The API builds a [`Push`], and the leader decides on one. Requests and entries spread the same options over several
//! types and variants, so that a plain push stays small, and because no stored type may change. This module converts
//! between them, so a new option needs a field here and a place in [`Push::into_action`] and [`Push::into_step`].

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use dchan_core::{JobId, Namespace};

use crate::{
    entry::{Event, JobNumber, Millis, NewJob, PushOptions, Role, Step, Supplement, millis},
    options::{
        doubtful::{check_expiry, check_id, check_key},
        retry::Retries,
    },
    protocol::{Action, PushExtras},
};

/// A push without its queue and its content.
#[derive(Clone)]
pub struct Push {
    pub job: NewJob,
    pub options: PushOptions,
    pub retries: Retries,
    /// The unique key holds only until its job begins.
    pub until_begun: bool,
    pub supplement: Supplement,
    pub(crate) role: Option<Role>,
    /// When the job is due, in milliseconds since 1970. The leader replaces the job's delay with it.
    at: Option<Millis>,
}

/// What the leader has decided for a push. [`Step::PushWith`] explains the fields.
pub(crate) struct Placement {
    pub(crate) payload: u32,
    pub(crate) lend: bool,
    pub(crate) held: Option<JobNumber>,
}

impl Push {
    /// Returns the push of a job that is ready at once, and has no options.
    pub fn new(id: JobId) -> Self {
        Self::from(NewJob::new(id))
    }

    /// Delays the job, in place of an earlier delay or time.
    pub fn set_delay(&mut self, delay: Duration) {
        self.job.delay = millis(delay);
        self.at = None;
    }

    /// Sets when the job is due. A time before 1970 counts as the start of that year.
    pub(crate) fn set_time(&mut self, time: SystemTime) {
        self.job.delay = 0;
        self.at = Some(time.duration_since(UNIX_EPOCH).map_or(0, millis));
    }

    /// Sets how long the id stays taken, for a caller that may have chosen the id, and may have asked for a time.
    pub(crate) fn set_memory(&mut self, has_chosen_id: bool, remember: Option<Duration>) {
        self.job.remember = remember.map_or(0, millis);
        self.supplement.has_chosen_id = has_chosen_id && remember.is_none();
    }

    /// Refuses the options with which the push would succeed, and lose its job. Only the leader can compare an expiry with
    /// a [time](Self::set_time).
    pub(crate) fn check_doubtful(&self) -> Result<(), String> {
        // An imported job has what its queue once accepted, and what is left of its delay and its expiry.
        if self.job.past.is_some() {
            return Ok(());
        }

        check_id("the id", self.job.id)?;
        if let Some(key) = &self.job.unique {
            check_key("the unique key", key)?;
        }
        if let Some(Role::Member(batch) | Role::FollowUp(batch)) = self.role {
            check_id("the id of the batch", batch)?;
        }
        if let Some(expiry) = self.options.expires_in {
            check_expiry(Duration::from_millis(self.job.delay), Duration::from_millis(expiry))?;
        }
        Ok(())
    }

    /// Returns the action for the leader. `size` is that of the whole message, with its schema.
    pub(crate) fn into_action(self, size: u64, content: Bytes) -> Action {
        let Self { job, options, retries, until_begun, supplement, role, at } = self;

        let extras = PushExtras { retries, at, role, until_begun, supplement };
        let extras = (extras != PushExtras::default()).then(|| Box::new(extras));
        Action::Push { job, size, content, options, extras }
    }

    /// Returns the push that an [`Action::Push`] with these fields stands for. `wall` is the leader's time, in
    /// milliseconds since 1970.
    pub(crate) fn from_action(
        mut job: NewJob,
        options: PushOptions,
        extras: Option<Box<PushExtras>>,
        wall: Millis,
    ) -> Self {
        let PushExtras { retries, at, role, until_begun, supplement } =
            extras.map(|extras| *extras).unwrap_or_default();
        if let Some(at) = at {
            job.delay = at.saturating_sub(wall);
        }
        Self { job, options, retries, until_begun, supplement, role, at }
    }

    /// Returns the smallest step that can express the push.
    pub(crate) fn into_step(self, queue: Namespace, placement: Placement) -> Step {
        // The leader has turned the two others into a delay and a replacement.
        let Self { job, options, retries, supplement, role, at: _, until_begun: _ } = self;
        let Placement { payload, lend, held } = placement;
        let retries = (retries != Retries::NONE).then(|| Box::new(retries));
        let role = role.map(Box::new);

        if supplement != Supplement::default() {
            Step::PushWithSupplement {
                queue,
                job,
                options,
                retries,
                role,
                supplement,
                payload,
                lend,
                held,
            }
        } else if let Some(role) = role {
            Step::PushWithRole { queue, job, options, retries, role, payload, lend, held }
        } else if let Some(retries) = retries {
            Step::PushWithRetries { queue, job, options, retries, payload, lend, held }
        } else if options != PushOptions::default() {
            Step::PushWith { queue, job, options, payload, lend, held }
        } else {
            Step::Push { queue, job, payload, lend }
        }
    }

    /// Returns the event of a topic whose jobs have these options. Their id is `id.child(topic)`.
    pub(crate) fn into_event(self, topic: &Namespace) -> Result<Event, String> {
        if self.job.unique.is_some() || self.until_begun || self.retries != Retries::NONE {
            return Err("an event takes neither a unique key nor attempts".into());
        }

        let NewJob { id, delay, remember, .. } = self.job;
        Ok(Event { id: id.child(topic.as_str()), delay, remember, options: self.options })
    }
}

impl NewJob {
    /// Returns the unique key that the job is going to hold. One that is added as failed holds none.
    pub(crate) fn key_to_hold(&self) -> Option<&str> {
        self.unique.as_deref().filter(|_| !self.has_failed())
    }
}

impl From<NewJob> for Push {
    fn from(job: NewJob) -> Self {
        Self {
            job,
            options: PushOptions::default(),
            retries: Retries::NONE,
            until_begun: false,
            supplement: Supplement::default(),
            role: None,
            at: None,
        }
    }
}

impl From<&Event> for Push {
    fn from(event: &Event) -> Self {
        Self { options: event.options.clone(), ..Self::from(NewJob::from(event)) }
    }
}
