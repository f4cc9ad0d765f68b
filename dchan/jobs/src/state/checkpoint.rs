//! Writes the state to a checkpoint, and reads it back.
//!
//! A checkpoint is a sequence of frames, each a length of four bytes and a value. The format and the [`Head`] come
//! first. Each list follows in frames of a few items, and ends with an empty frame.
//!
//! If there are limits, schedules or jobs with options, the first frame is [`EXTENDED`] instead. Lists of the limits and
//! of the schedules then precede that of the jobs, in which each job is followed by its options, if it has any.
//!
//! Format 2 always has those parts, and ends with what [`freeze_format_2`] writes. Format 3 has the role of each job
//! after its options, and goes on with what [`freeze_format_3`] writes. Format 4 has the flags of each job after its
//! role, and ends with the stays of the jobs.

use std::{
    convert::Infallible,
    io::{self, Read, Write},
};

use dchan_raft::internal::{Frozen, SeqMap};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Job, Options, Queue, QueueNumber, Schedule, ScheduleKey, State, Throttle, Usage,
    details::Flags, topics, usage,
};
use crate::entry::{Format, Millis};

/// Marks a checkpoint of format 1 that has the optional parts.
const EXTENDED: u32 = 0x101;

const ITEMS_PER_FRAME: usize = 256;
/// The limit for a frame, in bytes. It exceeds the size of [`ITEMS_PER_FRAME`] items of any list.
const MAX_FRAME_LEN: u32 = 32 << 20;

/// The single values of the state.
#[derive(Serialize, Deserialize)]
struct Head {
    now: Millis,
    entries: u64,
    next_queue: QueueNumber,
    evicted_until: u64,
}

/// What is kept of a checkpoint that is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    All,
    /// Only what it takes to check the checkpoint. The tables that grow with the jobs stay empty.
    SmallTables,
}

/// Takes a copy of the state. The large collections are copy-on-write, so that is quick.
pub(super) fn freeze(state: &State) -> Frozen {
    let State { format, now, entries, next_queue, .. } = *state;
    let head = Head { now, entries, next_queue, evicted_until: state.sessions.evicted_until };
    let queues = state.queues.clone();
    let jobs = state.jobs.table().clone();
    let outcomes = state.outcomes.ends().clone();
    let remembered = state.remembered.ends().clone();
    let sessions = state.sessions.all().clone();
    let uploads = state.uploads.clone();
    let receipts = state.receipts.all().clone();
    let throttles = state.throttles.clone();
    let schedules = state.schedules.clone();
    let options = state.jobs.all_options().clone();

    let mut later_formats = Vec::new();
    if state.format >= Format::Two {
        later_formats.push(freeze_format_2(state));
    }
    if state.format >= Format::Three {
        later_formats.push(freeze_format_3(state));
    }
    if state.format >= Format::Four {
        let stays = state.jobs.all_stays().clone();
        later_formats.push(Box::new(move |to| write_list(to, stays.iter())));
    }

    let is_extended = state.format >= Format::Two
        || !throttles.is_empty()
        || !schedules.is_empty()
        || !options.is_empty();
    let layout = if is_extended && state.format == Format::One {
        EXTENDED
    } else {
        state.format as u32
    };

    Box::new(move |to| {
        write_frame(to, &layout)?;
        write_frame(to, &head)?;
        write_list(to, queues.iter())?;
        if is_extended {
            write_list(to, throttles.iter())?;
            write_list(to, schedules.iter())?;
        }
        write_jobs(to, jobs, options, format, is_extended)?;
        write_list(to, outcomes.iter())?;
        write_list(to, remembered.iter())?;
        write_list(to, sessions.iter())?;
        write_list(to, uploads.by_id.iter())?;
        write_list(to, receipts.iter())?;

        for write in later_formats {
            write(to)?;
        }
        Ok(())
    })
}

/// Takes a copy of what format 2 adds to the state.
fn freeze_format_2(state: &State) -> Frozen {
    let retries = state.jobs.all_retries().clone();
    let tombstones: Vec<_> = state
        .jobs
        .tombstones()
        .iter()
        .map(|(queue, group, end)| (queue, group.to_owned(), end))
        .collect();
    let swept = state.swept.ends().clone();
    let rates = state.group_rates.rates.clone();
    let recent = state.group_rates.recent().clone();
    let singletons = state.singletons.clone();
    let schedules: Vec<_> = state
        .schedules
        .values()
        .map(|schedule| (schedule.is_paused, schedule.elapsed))
        .collect();
    let last_jobs = state.last_jobs.clone();
    let restores = state.restores.clone();

    Box::new(move |to| {
        write_list(to, retries.iter())?;
        write_list(to, tombstones.iter())?;
        write_list(to, swept.iter())?;
        write_list(to, rates.iter())?;
        write_list(to, recent.iter())?;
        write_frame(to, &singletons)?;
        write_frame(to, &schedules)?;
        write_list(to, last_jobs.iter())?;
        write_list(to, restores.iter())
    })
}

/// Takes a copy of what format 3 adds to the state.
fn freeze_format_3(state: &State) -> Frozen {
    let bounds = state.bounds.clone();
    let spared = state.spared.all();
    let subscriptions: Vec<_> = state
        .subscriptions
        .all()
        .map(|(pattern, subscription)| (pattern.to_owned(), *subscription))
        .collect();
    let batches = state.batches.all().clone();
    let members = state.batches.members().clone();

    Box::new(move |to| {
        write_list(to, bounds.iter())?;
        write_list(to, spared.iter().flatten())?;
        write_list(to, subscriptions.iter())?;
        write_list(to, batches.iter())?;
        write_frame(to, &members.range_start)?;
        write_list(to, members.other_queues.iter())?;
        write_list(to, members.pages.iter())?;
        write_list(to, members.positions.iter())
    })
}

/// Reads a checkpoint, and rebuilds the indexes of its state.
pub(super) fn load(from: &mut dyn Read, keep: Keep) -> io::Result<State> {
    let layout = read_frame(from)?;
    let format = if layout == EXTENDED {
        Format::One
    } else {
        Format::from_number(layout)?
    };
    let is_extended = layout != Format::One as u32;

    let Head { now, entries, next_queue, evicted_until } = read_frame(from)?;
    let mut state = State { format, now, entries, next_queue, ..State::default() };
    state.sessions.evicted_until = evicted_until;

    read_list(from, |(number, queue): (QueueNumber, Queue)| {
        state.names.insert(queue.name.clone(), number);
        state.queues.insert(number, queue);
    })?;
    if is_extended {
        load_limits_and_schedules(&mut state, from)?;
    }

    // A checkpoint may come from another node. The indexes rely on valid limits and on jobs that have ascending numbers
    // and a queue, so no job is added once any of that is in doubt.
    let mut is_consistent =
        state.throttles.values().all(|throttle| throttle.limits.check().is_ok());
    let mut next_job = 0;
    let mut add_job = |number: u64, job: Job, options: Option<Options>| {
        is_consistent &= number >= next_job && state.queues.contains_key(&job.queue);
        next_job = number.saturating_add(1);
        if is_consistent && keep == Keep::All {
            state.jobs.insert(number, job, options.unwrap_or_default());
        }
    };
    if format >= Format::Four {
        read_list(from, |(number, mut job, options, role, flags): (_, Job, _, _, _)| {
            if let Some(role) = role {
                job.set_role(role);
            }
            if let Some(flags) = flags {
                job.set_flags(flags);
            }
            add_job(number, job, options);
        })?;
    } else if format >= Format::Three {
        read_list(from, |(number, mut job, options, role): (_, Job, _, _)| {
            if let Some(role) = role {
                job.set_role(role);
            }
            add_job(number, job, options);
        })?;
    } else if is_extended {
        read_list(from, |(number, job, options)| add_job(number, job, options))?;
    } else {
        read_list(from, |(number, job)| add_job(number, job, None))?;
    }

    keep.read_list(from, |((until, key), end)| state.outcomes.insert(key, end, until))?;
    keep.read_list(from, |((until, key), end)| state.remembered.insert(key, end, until))?;
    read_list(from, |(id, session)| state.sessions.insert(id, session))?;
    read_list(from, |(id, parts)| _ = state.uploads.by_id.insert(id, parts))?;
    keep.read_list(from, |(job, receipt)| state.receipts.insert(job, receipt))?;

    if format >= Format::Two {
        load_format_2(&mut state, from, keep)?;
    }
    if format >= Format::Three {
        load_format_3(&mut state, from, keep)?;
    }
    if format >= Format::Four {
        keep.read_list(from, |(job, stay)| state.jobs.set_stay(job, stay))?;
    }
    if !is_consistent {
        return Err(malformed());
    }

    state.remembered_sweep.begin_if_due(&state.remembered, &state.queues);
    Ok(state)
}

fn load_limits_and_schedules(state: &mut State, from: &mut dyn Read) -> io::Result<()> {
    read_list(from, |(queue, throttle): (QueueNumber, Throttle)| {
        state.jobs.set_group_limit(queue, throttle.limits.per_group);
        state.throttles.insert(queue, throttle);
    })?;
    read_list(from, |(key, schedule): (ScheduleKey, Schedule)| {
        let memory = usage::of_schedule(&key.name, &schedule.recurring);
        state.jobs.usages.add(key.queue, Usage::memory(memory));
        state.schedules.insert(key, schedule);
    })?;

    // The ends of these jobs follow among the additions of format 2. Format 1 does not have them.
    for (key, schedule) in &state.schedules {
        if let Some(job) = schedule.job {
            state.last_jobs.insert((key.queue, job), None);
        }
    }
    Ok(())
}

/// Reads what [`freeze_format_2`] has written.
fn load_format_2(state: &mut State, from: &mut dyn Read, keep: Keep) -> io::Result<()> {
    keep.read_list(from, |(job, retries)| {
        state.jobs.update_retries(job, |stored| *stored = retries);
    })?;
    read_list(from, |(queue, group, end): (_, String, _)| {
        state.jobs.add_tombstone(queue, &group, end);
    })?;
    read_list(from, |((until, key), end)| state.swept.insert(key, end, until))?;
    read_list(from, |(queue, rate)| _ = state.group_rates.rates.insert(queue, rate))?;
    keep.read_list(from, |(key, last)| state.group_rates.insert(key, last))?;
    state.singletons = read_frame(from)?;

    // These fields have no keys. They are in the order of the schedules.
    let schedules: Vec<_> = read_frame(from)?;
    for (schedule, (is_paused, elapsed)) in state.schedules.values_mut().zip(schedules) {
        schedule.is_paused = is_paused;
        schedule.elapsed = elapsed;
    }

    read_list(from, |(job, end)| _ = state.last_jobs.insert(job, end))?;
    read_list(from, |(queue, mark)| _ = state.restores.insert(queue, mark))?;

    for rate in state.group_rates.rates.values() {
        rate.check("rate_per_group").map_err(io::Error::other)?;
    }
    Ok(())
}

/// Reads what [`freeze_format_3`] has written.
fn load_format_3(state: &mut State, from: &mut dyn Read, keep: Keep) -> io::Result<()> {
    read_list(from, |(queue, bound)| _ = state.bounds.insert(queue, bound))?;
    keep.read_list(from, |ended| state.spared.insert(ended))?;
    read_list(from, |(pattern, subscription): (String, _)| {
        topics::insert(state, &pattern, subscription)
    })?;
    keep.read_list(from, |(id, batch)| state.batches.insert(id, batch))?;
    state.batches.set_range_start(read_frame(from)?);
    keep.read_list(from, |(id, queue)| state.batches.add_queue(id, queue))?;
    keep.read_list(from, |((id, first), page)| state.batches.insert_page(id, first, page))?;
    keep.read_list(from, |(job, position)| state.batches.insert_position(job, position))
}

impl Keep {
    /// Reads a list that can be long. Its items are dropped unless all tables are kept.
    fn read_list<T: DeserializeOwned>(
        self,
        from: &mut dyn Read,
        add: impl FnMut(T),
    ) -> io::Result<()> {
        match self {
            Self::All => read_list(from, add),
            Self::SmallTables => read_list::<T>(from, drop),
        }
    }
}

/// Writes the list of the jobs, and lets go of each once it is written. Workers that take jobs in random order would
/// otherwise make the state copy all of these tables while the checkpoint still holds the old version.
fn write_jobs(
    to: &mut dyn Write,
    mut jobs: SeqMap<Job>,
    mut options: SeqMap<Options>,
    format: Format,
    has_options: bool,
) -> io::Result<()> {
    let mut last_written = None;
    loop {
        let unwritten = jobs
            .iter_from(last_written.unwrap_or(0))
            .filter(|(number, _)| Some(*number) != last_written);
        let frame: Vec<_> = unwritten.take(ITEMS_PER_FRAME).collect();
        if format >= Format::Four {
            let with_flags = frame.iter().map(|&(number, job)| {
                let flags = Some(job.flags()).filter(|flags| *flags != Flags::default());
                (number, job, options.get(number), job.role(), flags)
            });
            write_frame(to, &Vec::from_iter(with_flags))?;
        } else if format >= Format::Three {
            let with_roles = frame
                .iter()
                .map(|&(number, job)| (number, job, options.get(number), job.role()));
            write_frame(to, &Vec::from_iter(with_roles))?;
        } else if has_options {
            let extended = frame.iter().map(|&(number, job)| (number, job, options.get(number)));
            write_frame(to, &Vec::from_iter(extended))?;
        } else {
            write_frame(to, &frame)?;
        }

        // An empty frame ends the list.
        let Some(&(last, _)) = frame.last() else {
            return Ok(());
        };
        last_written = Some(last);
        jobs.drop_chunks_before(last);
        options.drop_chunks_before(last);
    }
}

fn write_list<T: Serialize>(
    to: &mut dyn Write,
    mut items: impl Iterator<Item = T>,
) -> io::Result<()> {
    loop {
        let frame: Vec<T> = items.by_ref().take(ITEMS_PER_FRAME).collect();
        write_frame(to, &frame)?;
        if frame.is_empty() {
            return Ok(());
        }
    }
}

fn read_list<T: DeserializeOwned>(from: &mut dyn Read, mut add: impl FnMut(T)) -> io::Result<()> {
    loop {
        let frame: Vec<T> = read_frame(from)?;
        if frame.is_empty() {
            return Ok(());
        }
        for item in frame {
            add(item);
        }
    }
}

fn write_frame(to: &mut dyn Write, value: &impl Serialize) -> io::Result<()> {
    let bytes =
        postcard::serialize_with_flavor(value, ByteByByte(Vec::new())).map_err(|_| malformed())?;
    let len = match u32::try_from(bytes.len()) {
        Ok(len) if len <= MAX_FRAME_LEN => len,
        _ => return Err(malformed()),
    };

    to.write_all(&len.to_le_bytes())?;
    to.write_all(&bytes)
}

/// Collects the bytes of a frame. Most fields have one to five bytes, and postcard's own buffer calls `memcpy` for each.
struct ByteByByte(Vec<u8>);

impl postcard::ser_flavors::Flavor for ByteByByte {
    type Output = Vec<u8>;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<Vec<u8>, Infallible> {
        Ok(self.0)
    }
}

fn read_frame<T: DeserializeOwned>(from: &mut dyn Read) -> io::Result<T> {
    let mut prefix = [0; 4];
    from.read_exact(&mut prefix)?;
    let len = u32::from_le_bytes(prefix);
    if len > MAX_FRAME_LEN {
        return Err(malformed());
    }

    let mut bytes = vec![0; len as usize];
    from.read_exact(&mut bytes)?;
    dchan_core::decode(&bytes).ok_or_else(malformed)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the state of the replicated queues is malformed")
}
