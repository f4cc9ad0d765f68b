//! A store on a faulty disk, beside a model of what it must remember. One thread does all, so that a seed repeats a
//! run.

#![expect(clippy::disallowed_methods, reason = "no application shares this generator")]

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use fastrand::Rng;
use parking_lot::Mutex;

use super::{
    disk::{FaultyDisk, open, write_all},
    job,
    model::{Model, ModelJob},
};
use crate::store::{NewJob, State, Store, StoreError, clock::Now, segments::file_name};

struct World {
    disk: FaultyDisk,
    store: Store,
    model: Mutex<Model>,
    rng: Mutex<Rng>,
    marks: Mutex<Marks>,
}

/// Up to which change of the model the disk has all.
#[derive(Default)]
struct Marks {
    /// What the last finished sync has brought to the disk, and what the current one will.
    synced: u64,
    syncing: u64,
    /// The last change before the first one that the disk did not take.
    before_owed: Option<u64>,
}

#[test]
fn nothing_is_lost_whatever_the_disk_does() {
    let from =
        std::env::var("DCHAN_SEED").map_or_else(|_| fastrand::u64(..), |s| s.parse().unwrap());
    let runs = std::env::var("DCHAN_DISK_ROUNDS").map_or(50, |runs| runs.parse().unwrap());
    for seed in (0..runs).map(|run| from.wrapping_add(run)) {
        println!("DCHAN_SEED={seed}");
        run(seed);
    }
}

fn run(seed: u64) {
    let disk = FaultyDisk::new(seed);
    let mut rng = Rng::with_seed(seed);
    let store = open(&disk).unwrap();
    let mut world = World::new(disk, store, Model::default(), rng.fork());
    for _ in 0..300 {
        match rng.u32(0..100) {
            0..45 => world.push(),
            45..85 => world.act(),
            85..93 => world.store.shared.turn(Vec::new()),
            93..95 => world.disk.set_room(world.disk.len() + rng.usize(0..2000)),
            95..96 => world.disk.set_failing(rng.u32(0..100), rng.u32(0..30)),
            96..98 => world.disk.end_in(rng.u32(1..20)),
            _ => {
                world.disk.set_room(usize::MAX);
                world.disk.set_failing(0, 0);
            }
        }
        let has_failed = world.store.shared.catalog.lock().failure.is_some();
        if world.disk.has_ended() || has_failed || rng.u32(0..200) == 0 {
            world = world.restart(&mut rng);
        }
    }
    world.drain(&mut rng);
}

impl World {
    fn new(disk: FaultyDisk, store: Store, model: Model, rng: Rng) -> Arc<Self> {
        let (model, rng, marks) = (Mutex::new(model), Mutex::new(rng), Mutex::default());
        let world = Arc::new(Self { disk, store, model, rng, marks });
        let weak = Arc::downgrade(&world);
        world.disk.set_during_sync(Some(Arc::new(move |file| {
            let _ = Weak::upgrade(&weak).map(|world| world.during_sync(file));
        })));
        world
    }

    /// Pushes some jobs together: new ones, and some again.
    fn push(&self) {
        let jobs: Vec<NewJob> = (0..self.random(1..4)).map(|_| self.new_job()).collect();
        let has_failed = self.store.shared.catalog.lock().failure.is_some();
        let push = |job: &NewJob| {
            self.model.lock().push(job);
            self.store.shared.push(job.clone(), Now::read()).unwrap()
        };
        let answers: Vec<_> = jobs.iter().map(push).collect();
        write_all(&self.store);
        for (job, mut answer) in jobs.iter().zip(answers) {
            let answer = answer.try_recv().unwrap();
            let mut model = self.model.lock();
            match answer {
                Ok(answer) => {
                    assert!(!has_failed, "a job was taken after a failed sync");
                    model.answer(job, answer);
                }
                Err(
                    StoreError::Full { .. }
                    | StoreError::Io { .. }
                    | StoreError::Failed { .. }
                    | StoreError::Unconfirmed(_),
                ) => {
                    model.refuse(job.id);
                }
                Err(error) => panic!("{error}"),
            }
        }
        self.model.lock().end_pushes();
    }

    /// One of 200 jobs. The same one is always pushed in the same way.
    fn new_job(&self) -> NewJob {
        let id = self.random(0..200);
        let mut rng = Rng::with_seed(id);
        NewJob {
            schema: vec![b's'; rng.usize(1..4)].into(),
            unique: (rng.u32(0..4) == 0).then(|| format!("key {}", rng.u32(0..9)).into()),
            delay: Duration::from_secs(if rng.u32(0..8) == 0 { 3600 } else { 0 }),
            attempts: rng.u32(0..2),
            ..job(id.into(), vec![id as u8; rng.usize(0..200)])
        }
    }

    /// Does what a worker or a user does.
    fn act(&self) {
        let before = self.model.lock().last_change();
        let jobs = self.model.lock().unfinished();
        let id = jobs.get(self.random(0..jobs.len().max(1) as u64) as usize).copied();
        match (self.random(0..8), id) {
            (0..4, _) | (_, None) => {
                if let Ok(Some(begun)) = self.store.begin_next() {
                    self.model.lock().begin(&begun);
                }
            }
            (4..6, Some(id)) => {
                let ids = [id, jobs[0]];
                self.store.finish(&ids);
                ids.iter().for_each(|id| self.model.lock().change(*id, None));
            }
            (6, Some(id)) => {
                self.store.fail(id, "it broke");
                self.change(id, |job| job.state = State::Failed, "it broke");
            }
            (_, Some(id)) => {
                let (delay, counts) = (self.random(0..2) * 3600, self.random(0..2) == 0);
                self.store.retry_after(id, Duration::from_secs(delay), "", counts);
                let retry = |job: &mut ModelJob| {
                    job.attempts -= u32::from(!counts && job.state == State::Running);
                    job.state = State::Waiting;
                };
                self.change(id, retry, "");
            }
        }
        self.note_owed(before);
    }

    fn change(&self, id: u128, change: impl Fn(&mut ModelJob), reason: &str) {
        let mut model = self.model.lock();
        let mut state = model.now(id).unwrap().clone();
        change(&mut state);
        state.reason = (!reason.is_empty()).then(|| reason.into());
        model.change(id, Some(state));
    }

    /// Notes whether the disk has taken all changes but those after `before`.
    fn note_owed(&self, before: u64) {
        let owes = self.store.shared.log.lock().tail.owes();
        let mut marks = self.marks.lock();
        marks.before_owed = owes.then(|| marks.before_owed.unwrap_or(before));
    }

    /// What others do while the writer thread syncs a file.
    fn during_sync(&self, file: &str) {
        self.note_synced();
        let tail = self.store.shared.log.try_lock().map(|log| file_name(log.tail.segment));
        if tail.as_deref() == Some(file) {
            let last = self.model.lock().last_change();
            self.note_owed(last);
            let mut marks = self.marks.lock();
            marks.syncing = marks.before_owed.unwrap_or(last);
        } else {
            let mut marks = self.marks.lock();
            marks.syncing = marks.synced;
        }
        if tail.is_none() {
            // The log is in use, so nothing else happens.
            return;
        }
        for _ in 0..self.random(0..3) {
            self.act();
        }
    }

    fn note_synced(&self) {
        if self.disk.is_synced() {
            let mut marks = self.marks.lock();
            marks.synced = marks.syncing;
        }
    }

    /// Ends the process, perhaps with a loss of power, and compares what the next one finds.
    fn restart(self: Arc<Self>, rng: &mut Rng) -> Arc<Self> {
        self.note_synced();
        self.disk.set_during_sync(None);
        let world = Arc::into_inner(self).unwrap();
        let World { disk, store, model, marks, .. } = world;
        let (mut model, marks) = (model.into_inner(), marks.into_inner());
        let mut kept = marks.before_owed.unwrap_or(model.last_change());
        drop(store);
        let store = loop {
            disk.restart();
            if rng.bool() {
                disk.lose_power();
                kept = marks.synced;
            }
            if rng.u32(0..4) == 0 {
                disk.end_in(rng.u32(1..6));
            }
            match open(&disk) {
                Ok(store) => break store,
                Err(error @ StoreError::Damaged { .. }) => panic!("{error}"),
                Err(_) => {
                    disk.set_failing(0, 0);
                    disk.set_room(usize::MAX);
                }
            }
        };
        model.restart(kept, found(&store, &model));
        Self::new(disk, store, model, rng.fork())
    }

    /// Finishes all jobs: then nothing is left of them.
    fn drain(self: Arc<Self>, rng: &mut Rng) {
        self.disk.set_room(usize::MAX);
        self.disk.set_failing(0, 0);
        self.disk.restart();
        let world = self.restart(rng);
        world.disk.restart();
        world.disk.set_during_sync(None);
        let jobs = world.model.lock().unfinished();
        for id in &jobs {
            world.store.retry_after(*id, Duration::ZERO, "", true);
        }
        let begin = || world.store.begin_next().unwrap().map(|begun| begun.id);
        let mut begun: Vec<u128> = std::iter::from_fn(begin).collect();
        world.store.finish(&begun);
        begun.sort_unstable();
        assert_eq!(begun, jobs);
        world.store.shared.turn(Vec::new());
        assert!(world.disk.len() < 2500, "{} bytes are left", world.disk.len());
        world.disk.lose_power();
        assert!(found(&open(&world.disk).unwrap(), &world.model.lock()).is_empty());
    }

    fn random(&self, range: std::ops::Range<u64>) -> u64 {
        self.rng.lock().u64(range)
    }
}

/// All jobs that a store has.
fn found(store: &Store, model: &Model) -> HashMap<u128, ModelJob> {
    let states = [State::Waiting, State::Delayed, State::Running, State::Failed];
    let jobs = states.into_iter().flat_map(|state| store.list(state, None, usize::MAX));
    jobs.map(|job| {
        model.check_content(&store.read(job.id).unwrap().unwrap());
        let state = if job.state == State::Delayed {
            State::Waiting
        } else {
            job.state
        };
        (job.id, ModelJob { state, attempts: job.attempts, reason: job.reason })
    })
    .collect()
}
