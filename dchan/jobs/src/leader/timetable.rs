//! Decides when each schedule ticks next, and makes its ticks.
//!
//! The next tick follows from the last one, which is in the log. So every leader comes to the same result, and the first
//! tick after an outage stands for all that were missed.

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

/// A change of the wall clock's offset by less than this is taken for an error of its measurement.
const OFFSET_TOLERANCE: u64 = 20;
/// If the last tick lies further in the future than this, the clocks were wrong then, and the schedule does not wait.
const MAX_SETBACK: Millis = 3 * 3600 * 1000;

const NO_CLOCK: &str =
    "the leader has not yet found a majority of the founders that agrees on the time of day";

/// The id in a tick that adds no job, if its schedule has never had one.
pub(super) const NO_JOB: JobId = JobId(0);

#[derive(Default)]
pub(super) struct Timetable {
    /// The time since 1970 less that of the group, in milliseconds, once the founders have agreed on it.
    offset: Option<i64>,
    /// The next tick of each schedule, or why it has none.
    next: BTreeMap<ScheduleKey, Result<Next, String>>,
    order: BTreeSet<(Millis, ScheduleKey)>,
}

#[derive(Clone, Copy)]
struct Next {
    /// By the clock of the group.
    due: Millis,
    /// By the clock that the schedule follows.
    slot: Millis,
}

impl Timetable {
    /// Returns the time of the group at which the next schedule is due.
    pub(super) fn first_due(&self) -> Option<Millis> {
        self.order.first().map(|(due, _)| *due)
    }

    /// Returns when a schedule is due, or why it does not tick.
    pub(super) fn due(&self, key: &ScheduleKey) -> Result<Millis, String> {
        self.next
            .get(key)
            .cloned()
            .unwrap_or_else(|| Err(NO_CLOCK.into()))
            .map(|next| next.due)
    }

    /// Converts a time of the group to milliseconds since 1970.
    pub(super) fn wall(&self, time: Millis) -> Option<Millis> {
        self.offset.map(|offset| time.saturating_add_signed(offset))
    }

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
        let (_, key) = self.order.pop_first()?;
        let Next { slot, .. } = *self.next.get(&key)?.as_ref().ok()?;
        self.tick(state, key, slot, now, own_wall, payload)
    }

    /// Returns the tick that must precede a change to the timing `new`, so that a cron expression counts from now.
    ///
    /// If a tick of the old timing is due, it is that one. Otherwise it skips the times of the new timing that have
    /// passed, and has no content. An entry of format 1 has no other way to move the last tick.
    pub(super) fn before_change(
        &self,
        state: &State,
        key: ScheduleKey,
        new: &Timing,
        now: Millis,
        own_wall: Millis,
        payload: u32,
    ) -> Option<(Tick, Option<Bytes>)> {
        let schedule @ Schedule { recurring, last, job, .. } = state.schedules().get(&key)?;
        if recurring.timing == *new || matches!(new.0, Rule::Every(_)) {
            return None;
        }
        let offset = self.offset.unwrap_or((own_wall as i64).wrapping_sub(now as i64));
        let due =
            |timing| plan(timing, schedule, Some(offset), now).ok().filter(|next| next.due <= now);
        if let Some(Next { slot, .. }) = due(&recurring.timing) {
            let (tick, content) = self.tick(state, key, slot, now, own_wall, payload)?;
            return Some((tick, Some(content)));
        }
        due(new)?;
        let ScheduleKey { queue, name } = key;
        let id = job.unwrap_or(NO_JOB);
        let skipped = LastTick { time: now, wall: None };
        Some((Tick { queue, name, after: *last, last: skipped, id, payload: NO_PAYLOAD }, None))
    }

    fn tick(
        &self,
        state: &State,
        key: ScheduleKey,
        slot: Millis,
        now: Millis,
        own_wall: Millis,
        payload: u32,
    ) -> Option<(Tick, Bytes)> {
        let schedule = state.schedules().get(&key)?;
        let wall = self.wall(now).unwrap_or(own_wall);
        let (last, slot_wall) = match schedule.recurring.timing.0 {
            Rule::Every(interval) => {
                let time = now - (now - slot) % interval.max(1);
                (LastTick { time, wall: None }, wall.saturating_sub(now - slot))
            }
            Rule::Cron { .. } => (LastTick { time: now, wall: Some(wall.max(slot)) }, slot),
        };
        let ScheduleKey { queue, name } = key;
        let id = job_id(&state.queue(queue)?.name, &name, slot);
        let content = with_tick(&schedule.recurring.content, slot_wall);
        Some((Tick { queue, name, after: schedule.last, last, id, payload }, content))
    }
}

/// Returns the next tick of a schedule by this timing. `offset` is the time since 1970 less that of the group.
fn plan(
    timing: &Timing,
    schedule: &Schedule,
    offset: Option<i64>,
    now: Millis,
) -> Result<Next, String> {
    let last = schedule.last;
    if let Rule::Every(interval) = timing.0 {
        let due = last.time.saturating_add(interval.max(1)).saturating_sub(schedule.elapsed);
        return Ok(Next { due, slot: due });
    }
    let offset = offset.ok_or(NO_CLOCK)?;
    let latest = now.saturating_add_signed(offset).saturating_add(MAX_SETBACK);
    let after = last.wall.filter(|wall| *wall <= latest);
    let after = after.unwrap_or(last.time.saturating_add_signed(offset));
    let slot = timing.next_by_wall(after)?.ok_or("its expression matches no later date")?;
    Ok(Next { due: slot.saturating_add_signed(offset.saturating_neg()), slot })
}

fn job_id(queue: &Namespace, schedule: &str, slot: Millis) -> JobId {
    let mut hasher = DefaultHasher::new();
    (queue.as_str(), schedule).hash(&mut hasher);
    JobId(u128::from(hasher.finish()) << 64 | u128::from(slot))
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
