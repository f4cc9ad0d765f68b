//! An exhaustive search through small models, and random walks through large ones.

use std::{
    collections::{HashSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
};

use fastrand::Rng;

use super::{Budget, Clock, Rules, Step, TICK, World, oracle::Verdict, receiver::INBOX};

const SLOW: Clock = Clock { offset: 0, rate: 996 };
const FAST: Clock = Clock { offset: 1 << 40, rate: 1005 };

/// One receiver, whose replays reach back to the very first message.
fn small(budget: Budget) -> Rules {
    Rules {
        receivers: 1,
        patterns: &["a.1", "a.*"],
        subjects: &["a.1"],
        entries_per_part: 10,
        publisher_clock: SLOW,
        receiver_clock: FAST,
        heartbeat_delay: 5 * TICK,
        budget: Budget { subscribes: 2, publishes: 2, ..budget },
    }
}

fn check(verdict: Verdict, rules: &Rules, trail: &[Step]) {
    if let Err(broken) = verdict {
        panic!("{broken}\nwith {rules:?}\nafter {trail:?}");
    }
}

fn digest(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    hasher.finish()
}

/// Visits all reachable states, the nearest ones first.
fn search(rules: &Rules) {
    let mut seen = HashSet::new();
    let mut queue = VecDeque::from([(World::new(rules), Vec::new())]);
    while let Some((world, trail)) = queue.pop_front() {
        let due = world.due_steps();
        if due.is_empty() {
            check(world.check_rest(), rules, &trail);
        }

        for step in due.into_iter().chain(world.optional_steps(rules)) {
            let mut after = world.clone();
            let trail = [&trail[..], &[step]].concat();
            check(after.apply(rules, step), rules, &trail);
            if seen.insert(digest(&after)) {
                queue.push_back((after, trail));
            }
        }
    }
    println!("{} states with {:?}", seen.len(), rules.budget);
}

#[test]
fn subscriptions_begin_and_end_at_any_step() {
    search(&small(Budget { unsubscribes: 1, ..Budget::default() }));
}

#[test]
fn updates_in_several_parts_survive_a_cut() {
    let rules = small(Budget { cuts: 1, ..Budget::default() });
    search(&Rules { entries_per_part: 1, ..rules });
}

#[test]
fn a_filter_ends_at_any_step() {
    search(&small(Budget { ends: 1, ..Budget::default() }));
}

#[test]
fn a_copy_that_a_lane_misses_is_a_gap() {
    search(&small(Budget { misses: 1, ..Budget::default() }));
}

#[test]
fn only_an_expired_message_that_was_due_is_a_gap_with_any_clocks() {
    let rules = small(Budget { expiries: 1, heartbeats: 1, ..Budget::default() });
    let rules = Rules { heartbeat_delay: 0, ..rules };
    search(&Rules { publisher_clock: FAST, receiver_clock: SLOW, ..rules.clone() });
    search(&rules);
}

#[test]
fn a_close_is_a_gap_only_without_an_answered_round() {
    search(&small(Budget { rounds: 1, closes: 1, ..Budget::default() }));
}

fn random_rules(rng: &mut Rng) -> Rules {
    let mut some = |most: u8| if rng.bool() { rng.u8(1..=most) } else { 0 };
    let budget = Budget {
        subscribes: 4 + some(20),
        unsubscribes: some(20),
        publishes: 10 + some(30),
        rounds: some(4),
        ends: some(4),
        expiries: some(4),
        misses: some(2),
        cuts: some(6),
        heartbeats: some(6),
        closes: some(1),
    };

    let mut clocks = [SLOW, FAST];
    rng.shuffle(&mut clocks);
    Rules {
        receivers: rng.usize(1..=2),
        patterns: &["a.1", "a.2", "a.*", "a.>", "*.1", INBOX],
        subjects: &["a.1", "a.2", "a.2.x", "b.1", "c", INBOX],
        entries_per_part: rng.choice([1, 2, 100]).unwrap(),
        publisher_clock: clocks[0],
        receiver_clock: clocks[1],
        heartbeat_delay: rng.choice([0, TICK, 5 * TICK]).unwrap(),
        budget,
    }
}

/// Takes random steps until none is left.
fn walk(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let rules = random_rules(&mut rng);
    // The more often the optional steps are preferred, the more is on its way at once.
    let haste = rng.u8(1..8);

    let mut world = World::new(&rules);
    let mut trail = Vec::new();
    loop {
        let due = rng.choice(world.due_steps());
        if due.is_none() {
            check(world.check_rest(), &rules, &trail);
        }

        let step = match due {
            Some(step) if rng.u8(0..10) >= haste => step,
            _ => match rng.choice(world.optional_steps(&rules)).or(due) {
                Some(step) => step,
                None => return,
            },
        };
        trail.push(step);
        check(world.apply(&rules, step), &rules, &trail);
    }
}

/// `DCHAN_SEARCH` is a factor for the number of walks.
#[test]
fn all_of_it_happens_at_once_in_random_walks() {
    let factor = std::env::var("DCHAN_SEARCH").map_or(1, |factor| factor.parse().unwrap());
    (0..2000 * factor).for_each(walk);
}
