//! Compares the choice of the next jobs with a plain model, after random changes of the jobs and of the limit.

use std::collections::BTreeMap;

use super::{
    round_robin::RoundRobin,
    turns::{Turn, Turns},
};
use crate::{
    Priority,
    entry::JobNumber,
    state::{GroupKey, Phase, Ready, Standing},
};

/// The first one stands for the jobs without a group.
const GROUPS: [GroupKey; 5] = [0, 1, 2, 77, GroupKey::MAX];

#[derive(Default)]
struct Model {
    jobs: BTreeMap<JobNumber, Job>,
    limit: Option<u32>,
    ready: Ready,
}

#[derive(Clone, Copy)]
struct Job {
    group: GroupKey,
    standing: Standing,
}

impl Model {
    fn set(&mut self, job: JobNumber, group: GroupKey, standing: Option<Standing>) {
        let before = self.jobs.remove(&job).map(|it| it.standing);
        if let Some(standing) = standing {
            self.jobs.insert(job, Job { group, standing });
        }
        // A second queue with the same groups must not matter.
        self.ready.update(0, group, job, before, standing);
        self.ready.update(1, group, job, before, standing);
    }

    fn change_at_random(&mut self, new: JobNumber, random: &mut fastrand::Rng) {
        let chosen = random.choice(self.jobs.clone());
        match (random.u8(..20), chosen) {
            (0, _) => {
                self.limit = random.choice([None, Some(1), Some(2), Some(3)]).unwrap();
                self.ready.set_limit(0, self.limit);
            }
            (1..12, Some((job, Job { group, standing }))) => {
                let phases = [Phase::Waiting, Phase::Delayed, Phase::Lent, Phase::Failed];
                let phase = phases.get(random.usize(..6)).copied();
                let is_started = standing.is_started || standing.phase == Phase::Lent;
                self.set(job, group, phase.map(|phase| Standing { phase, is_started, ..standing }));
            }
            _ => {
                let priority = random.choice(Priority::ALL).unwrap();
                let standing = Standing { phase: Phase::Waiting, priority, is_started: false };
                self.set(new, random.choice(GROUPS).unwrap(), Some(standing));
            }
        }
    }

    /// Returns the jobs of a group that may be lent, in their order.
    fn expected(&self, group: GroupKey) -> Vec<JobNumber> {
        let members = self.jobs.iter().filter(|(_, it)| it.group == group);
        let all = members.map(|(job, it)| (*job, it.standing));
        let in_phase = |phase| all.clone().filter(move |(_, it)| it.phase == phase);
        let mut waiting: Vec<_> = in_phase(Phase::Waiting).collect();
        let lent = in_phase(Phase::Lent).count();
        let backs_off = in_phase(Phase::Delayed).any(|(_, it)| it.is_started);
        let limit = self.limit.filter(|_| group != GROUPS[0]).map_or(usize::MAX, |it| it as usize);
        waiting.sort_by_key(|(job, it)| (limit == 1 && !it.is_started, it.priority, *job));
        let room = if limit == 1 && backs_off {
            0
        } else {
            limit.saturating_sub(lent)
        };
        waiting.into_iter().take(room).map(|(job, _)| job).collect()
    }

    fn choose(&self, window: usize, last: GroupKey) -> Vec<Turn> {
        let turns = Turns {
            ready: &self.ready,
            queue: 0,
            held: &RoundRobin::default(),
            window,
            last: [last; 3],
        };
        turns.choose(|_| usize::MAX, |_| false).turns
    }
}

fn for_all_states(check: impl Fn(&Model, GroupKey)) {
    for seed in 0..100 {
        let mut model = Model::default();
        let mut random = fastrand::Rng::with_seed(seed);
        for step in 1..80 {
            model.change_at_random(step, &mut random);
            check(&model, random.choice(GROUPS).unwrap());
        }
    }
}

#[test]
fn each_group_gets_exactly_what_its_limit_allows_in_its_order() {
    for_all_states(|model, last| {
        let turns = model.choose(1000, last);
        for group in GROUPS {
            let chosen: Vec<_> =
                turns.iter().filter(|it| it.group == group).map(|it| it.job).collect();
            assert_eq!(chosen, model.expected(group), "group {group}, limit {:?}", model.limit);
        }
    });
}

#[test]
fn priorities_are_strict_and_groups_take_turns_within_them() {
    for_all_states(|model, last| {
        let mut counts = BTreeMap::new();
        let rounds = model.choose(1000, last).into_iter().map(|turn| {
            assert_eq!(turn.priority, model.jobs[&turn.job].standing.priority);
            let count = counts.entry((turn.priority, turn.group)).or_insert(0);
            *count += 1;
            (turn.priority, *count)
        });
        assert!(rounds.collect::<Vec<_>>().is_sorted());
    });
}

#[test]
fn a_small_window_only_cuts_the_choice_short() {
    for_all_states(|model, last| {
        let all = model.choose(1000, last);
        let few = model.choose(2, last);
        assert!(
            all.starts_with(&few) && (all.len().min(2)..=4).contains(&few.len()),
            "{few:?} of {all:?}"
        );
    });
}

#[test]
fn the_largest_groups_are_counted() {
    for_all_states(|model, _| {
        let is_member = |it: Standing| match it.phase {
            Phase::Delayed => it.is_started,
            phase => phase != Phase::Failed,
        };
        let size = |group| {
            model
                .jobs
                .values()
                .filter(|it| it.group == group && is_member(it.standing))
                .count()
        };
        let mut sizes: Vec<_> =
            GROUPS[1..].iter().map(|group| size(*group)).filter(|size| *size > 1).collect();
        sizes.sort_unstable_by(|a, b| b.cmp(a));
        let largest: Vec<_> = model.ready.largest(0, 5).into_iter().map(|(size, _)| size).collect();
        assert!(largest.starts_with(&sizes), "{largest:?}, and not {sizes:?}");
    });
}
