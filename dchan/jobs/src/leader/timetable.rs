//! Decides when each schedule ticks next, and makes its ticks (rule `schedule-ticks`).
//!
//! The next tick follows from the last one, which is in the log. So every leader comes to the same result, and the first
//! tick after an outage stands for all that were missed.
//!
//! An interval follows the Raft time. A cron expression follows the *wall* time, in milliseconds since 1970, which is the Raft
//! time plus the *offset* on which the founders agree.
//!
//! A *tick* is the operation that adds the job of a schedule, and stores up to which time the schedule has run.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
};

use bytes::Bytes;
use dchan_core::{JobId, Namespace};

use crate::{
    Timing,
    base::content::{self, TICK_HEADER},
    entry::{LastTick, Millis, NO_PAYLOAD, Tick},
    options::timing::Rule,
    state::{Schedule, ScheduleKey, State},
};

/// A change of the wall clock's offset by at most so many milliseconds is taken for an error of its measurement.
const OFFSET_TOLERANCE: u64 = 20;
/// If the last tick lies further in the future than this, the clocks were wrong then, and the schedule does not wait.
const MAX_CLOCK_CORRECTION: Millis = 3 * 3600 * 1000;

const NO_CLOCK: &str =
    "the leader has not yet found a majority of the founders that agrees on the time of day";

/// The id in a tick that adds no job, if its schedule has never had one.
pub(super) const NO_JOB: JobId = JobId(0);

#[derive(Default)]
pub(super) struct Timetable {
    /// The wall time less the Raft time, once the founders have agreed on it.
    offset: Option<i64>,
    /// The next tick of each schedule, or why it has none.
    next: BTreeMap<ScheduleKey, Result<Next, String>>,
    /// The schedules that have a next tick, by the Raft time at which it is due.
    order: BTreeSet<(Millis, ScheduleKey)>,
}

/// The next tick of a schedule.
#[derive(Clone, Copy)]
struct Next {
    /// When the tick is due, in Raft time.
    due: Millis,
    /// The same moment by the clock that the schedule follows. The id of the tick's job is made of it.
    scheduled: Millis,
}

impl Timetable {
    /// Returns the Raft time at which the next schedule is due.
    pub(super) fn first_due(&self) -> Option<Millis> {
        self.order.first().map(|(due, _)| *due)
    }

    /// Returns when a schedule is due, or why it does not tick.
    pub(super) fn due(&self, key: &ScheduleKey) -> Result<Millis, String> {
        match self.next.get(key) {
            Some(Ok(next)) => Ok(next.due),
            Some(Err(problem)) => Err(problem.clone()),
            None => Err(NO_CLOCK.into()),
        }
    }

    /// Converts a Raft time to the wall time, if the founders have agreed on that.
    pub(super) fn wall(&self, time: Millis) -> Option<Millis> {
        self.offset.map(|offset| time.saturating_add_signed(offset))
    }

    /// Takes over the offset on which the founders agree, and plans all ticks anew if it has changed.
    pub(super) fn set_offset(&mut self, offset: i64, state: &State, now: Millis) {
        if self.offset.is_none_or(|known| known.abs_diff(offset) > OFFSET_TOLERANCE) {
            self.offset = Some(offset);
            for key in state.schedules().keys() {
                self.update(state, key, now);
            }
        }
    }

    /// Plans the next tick of a schedule that has changed.
    pub(super) fn update(&mut self, state: &State, key: &ScheduleKey, now: Millis) {
        if let Some(Ok(old)) = self.next.remove(key) {
            self.order.remove(&(old.due, key.clone()));
        }

        let Some(schedule) = state.schedules().get(key) else {
            return;
        };
        if state.is_schedule_paused(key) {
            return;
        }

        let next = plan(&schedule.recurring.timing, schedule, self.offset, now);
        if let Ok(next) = &next {
            self.order.insert((next.due, key.clone()));
        }
        self.next.insert(key.clone(), next);
    }

    /// Takes a tick that is due, and returns it with the content of its job, which is to be the payload with this index.
    /// `own_wall` is the time on the leader's wall clock.
    pub(super) fn take_due(
        &mut self,
        state: &State,
        now: Millis,
        own_wall: Millis,
        payload: u32,
    ) -> Option<(Tick, Bytes)> {
        if self.first_due()? > now {
            return None;
        }

        // The schedule is out of the order until `update` plans its next tick, after the commit of this one.
        let (_, key) = self.order.pop_first()?;
        let next = self.next.get(&key)?.as_ref().ok()?;
        self.tick(state, key, next.scheduled, now, own_wall, payload)
    }

    /// Returns the tick that must precede a change to the timing `new`, so that a cron expression counts from now.
    ///
    /// If a tick of the old timing is due, that tick is returned. Otherwise the tick has no content, and only skips the times of
    /// the new timing that have passed. An entry of format 1 has no other way to move the last tick.
    pub(super) fn before_change(
        &self,
        state: &State,
        key: ScheduleKey,
        new: &Timing,
        now: Millis,
        own_wall: Millis,
        payload: u32,
    ) -> Option<(Tick, Option<Bytes>)> {
        let schedule = state.schedules().get(&key)?;
        let old = &schedule.recurring.timing;
        if old == new || matches!(new.0, Rule::Every(_)) {
            return None;
        }

        // Until the founders have agreed on the time of day, the leader's own clock stands in.
        let offset = self.offset.unwrap_or((own_wall as i64).wrapping_sub(now as i64));
        if let Ok(next) = plan(old, schedule, Some(offset), now)
            && next.due <= now
        {
            let (tick, content) = self.tick(state, key, next.scheduled, now, own_wall, payload)?;
            return Some((tick, Some(content)));
        }

        // If no time of the new timing has passed since the last tick, there is nothing to skip.
        let next = plan(new, schedule, Some(offset), now).ok()?;
        if next.due > now {
            return None;
        }

        let tick = Tick {
            queue: key.queue,
            name: key.name,
            after: schedule.last,
            last: LastTick { time: now, wall: None },
            id: schedule.job.unwrap_or(NO_JOB),
            payload: NO_PAYLOAD,
        };
        Some((tick, None))
    }

    /// Makes the tick that is due at `scheduled`, by the clock that its schedule follows, and the content of its job.
    fn tick(
        &self,
        state: &State,
        key: ScheduleKey,
        scheduled: Millis,
        now: Millis,
        own_wall: Millis,
        payload: u32,
    ) -> Option<(Tick, Bytes)> {
        let schedule = state.schedules().get(&key)?;
        let wall = self.wall(now).unwrap_or(own_wall);

        // `last` passes over all ticks that were missed. `scheduled_wall` is the time that the job is told.
        let (last, scheduled_wall) = match schedule.recurring.timing.0 {
            Rule::Every(interval) => {
                // Only whole intervals are passed over, so that a late tick does not shift the later ones.
                let late_by = now - scheduled;
                let time = now - late_by % interval.max(1);
                (LastTick { time, wall: None }, wall.saturating_sub(late_by))
            }
            Rule::Cron { .. } => {
                (LastTick { time: now, wall: Some(wall.max(scheduled)) }, scheduled)
            }
        };

        let ScheduleKey { queue, name } = key;
        let id = job_id(&state.queue(queue)?.name, &name, scheduled);
        let content = with_tick(&schedule.recurring.content, scheduled_wall);
        Some((Tick { queue, name, after: schedule.last, last, id, payload }, content))
    }
}

/// Returns the next tick of a schedule by this timing. `offset` is the wall time less the Raft time, if it is known.
fn plan(
    timing: &Timing,
    schedule: &Schedule,
    offset: Option<i64>,
    now: Millis,
) -> Result<Next, String> {
    let last = schedule.last;
    if let Rule::Every(interval) = timing.0 {
        // `elapsed` is the part of the interval that had passed at `last.time`. It is 0 except after a pause or a
        // restore.
        let due = last.time.saturating_add(interval.max(1)).saturating_sub(schedule.elapsed);
        return Ok(Next { due, scheduled: due });
    }

    // The expression continues from the wall time of the last tick, so that a clock which is set back repeats no tick.
    let offset = offset.ok_or(NO_CLOCK)?;
    let latest_credible = now.saturating_add_signed(offset).saturating_add(MAX_CLOCK_CORRECTION);
    let after = match last.wall {
        Some(wall) if wall <= latest_credible => wall,
        _ => last.time.saturating_add_signed(offset),
    };

    let scheduled = timing.next_by_wall(after)?.ok_or("its expression matches no later date")?;
    Ok(Next { due: scheduled.saturating_add_signed(offset.saturating_neg()), scheduled })
}

/// Returns the id for the job of a tick: a hash of its queue and its schedule in the upper half, and its time in the lower.
fn job_id(queue: &Namespace, schedule: &str, scheduled: Millis) -> JobId {
    let mut hasher = DefaultHasher::new();
    (queue.as_str(), schedule).hash(&mut hasher);
    JobId(u128::from(hasher.finish()) << 64 | u128::from(scheduled))
}

/// Writes the time of a tick into the header that the content has for it.
pub(super) fn with_tick(content: &Bytes, wall: Millis) -> Bytes {
    let Some((headers, message)) = content::decode(content) else {
        return content.clone();
    };

    let wall = wall.to_string();
    let headers = headers
        .iter()
        .map(|(key, value)| (key, if key == TICK_HEADER { &wall } else { value }));
    content::encode(&headers.collect(), &message)
}
