use super::{
    sim::{ORIGIN, Sim},
    *,
};
use crate::Config;

/// 10 Mbit/s and 1 Gbit/s, in bytes per second.
const UPLINKS: [u64; 2] = [1_250_000, 125_000_000];
const PAUSE: Duration = Duration::from_secs(2);

/// Runs a test for trees of several sizes and rates, each in its third second.
fn for_all_trees(test: impl Fn(&mut Sim, u64, &str)) {
    for seed in 0..12 {
        let followers = [7, 16, 16, 33, 60, 200][seed as usize / 2];
        let uplink = UPLINKS[seed as usize % 2];
        let mut sim = Sim::new(followers, uplink, seed);
        sim.run(3);
        test(&mut sim, uplink, &format!("seed {seed}: {followers} followers at {uplink} B/s"));
    }
}

#[test]
fn without_a_fault_nobody_moves_and_each_gets_nearly_half_an_uplink() {
    for_all_trees(|sim, uplink, case| {
        let rate = sim.run(10);
        assert!(rate > uplink * 35 / 100, "{case}: {rate} B/s");
        assert_eq!((sim.moves, &sim.events[..]), (0, &[][..]), "{case}");
    });
}

#[test]
fn a_relay_on_a_tenth_of_its_link_becomes_a_leaf() {
    for is_flood in [true, false] {
        for_all_trees(|sim, uplink, case| {
            if !is_flood {
                *sim = Sim::new(sim.hosts.len() as u64 - 1, uplink, 1);
                sim.offered = uplink / 5;
                sim.run(1);
            }
            let relay = sim.some_relay();
            sim.host(relay).uplink /= 10;
            sim.run(5);
            assert_eq!(sim.events, [Event::Slow(relay)], "{case}, flood: {is_flood}");
            assert_eq!(sim.children(relay), [], "{case}");
            assert_eq!(sim.plan.slow_relays(sim.now).collect::<Vec<_>>(), [relay]);
            assert!(sim.run(3) > uplink * 19 / 100, "{case}");
            assert!(sim.moves <= 4 && sim.longest_pause() < PAUSE, "{case}: {} moves", sim.moves);
        });
    }
}

#[test]
fn a_relay_that_reaches_only_the_origin_is_fed_by_it_and_feeds_nobody() {
    for_all_trees(|sim, _, case| {
        let relay = sim.some_relay();
        sim.cut_off.insert(relay);
        sim.run(5);
        assert_eq!((sim.host(relay).parent, sim.children(relay)), (Some(ORIGIN), vec![]), "{case}");
        // It tries a parent again when its penalty ends, which may hold up nobody else.
        sim.hosts.remove(&relay);
        assert!(sim.longest_pause() < PAUSE, "{case}: {:?}", sim.longest_pause());
    });
}

#[test]
fn the_children_of_a_lost_relay_get_another_at_once() {
    for_all_trees(|sim, uplink, case| {
        let relay = sim.some_relay();
        sim.hosts.remove(&relay);
        sim.plan.remove(relay, Exit::Lost, sim.now);
        assert!(sim.run(3) > uplink / 4, "{case}");
        assert!(sim.moves <= 3 && sim.longest_pause() < PAUSE / 2, "{case}: {} moves", sim.moves);
    });
}

#[test]
fn followers_that_cannot_reach_each_other_are_all_fed_by_the_origin() {
    let mut sim = Sim::new(30, UPLINKS[0], 1);
    sim.cut_off = sim.hosts.keys().copied().collect();
    sim.run(6);
    assert_eq!(sim.children(ORIGIN).len(), 30);
    assert!(sim.run(2) > 0);
}

#[test]
fn a_fast_origin_does_not_demote_all_relays_in_turn() {
    let mut sim = Sim::new(32, UPLINKS[0], 1);
    sim.host(ORIGIN).uplink *= 20;
    assert!(sim.run(25) > UPLINKS[0] / 3);
    let demoted = sim.events.iter().filter(|event| matches!(event, Event::Slow(_)));
    assert!(demoted.count() <= 8, "{:?}", sim.events);
}

#[test]
fn an_origin_that_is_faster_than_all_relays_together_feeds_everyone_itself() {
    for followers in [4, 7, 16] {
        let mut sim = Sim::new(followers, UPLINKS[0] / 5, 1);
        sim.host(ORIGIN).uplink *= 20;
        let direct = sim.host(ORIGIN).uplink / followers;
        let rate = sim.run(120);
        assert!(rate > direct * 8 / 10, "{followers} followers: {rate} of {direct} B/s");
    }
}

fn plan_of(may_relay: &[bool]) -> Plan {
    let mut plan = Plan::new(ORIGIN, Rules::of(&Config::default()));
    for (node, may_relay) in (1..).map(NodeId).zip(may_relay) {
        plan.add(node, 0, Duration::ZERO);
        plan.on_joined(node, *may_relay);
    }
    plan.arrange(true, Duration::ZERO);
    plan
}

fn parents(plan: &Plan) -> Vec<u64> {
    plan.followers.values().map(|follower| follower.parent.unwrap().0).collect()
}

#[test]
fn a_node_that_may_not_relay_has_no_children() {
    assert_eq!(parents(&plan_of(&[true; 6])), [0, 0, 1, 1, 2, 2]);
    assert_eq!(parents(&plan_of(&[false, true, false, false, true, false])), [2, 0, 5, 5, 0, 2]);
    assert_eq!(parents(&plan_of(&[false; 6])), [0; 6]);
}

#[test]
fn a_relay_that_has_joined_late_feeds_only_those_that_have_come_as_far() {
    let mut plan = plan_of(&[false; 4]);
    plan.add(NodeId(5), 1000, Duration::ZERO);
    plan.on_joined(NodeId(5), true);
    plan.on_confirmed(NodeId(3), 1000);
    plan.arrange(true, Duration::ZERO);
    assert_eq!(parents(&plan), [0, 0, 5, 0, 0]);
}

#[test]
fn a_node_that_fails_again_and_again_is_excluded_for_longer_each_time() {
    let (mut plan, mut now, node) = (plan_of(&[true]), Duration::ZERO, NodeId(1));
    let exclusions = [(); 7].map(|()| {
        plan.remove(node, Exit::Lost, now);
        let ticks = (0..).find(|n| plan.admits(node, now + plan.rules.patience * *n)).unwrap();
        now += plan.rules.patience * ticks;
        plan.add(node, 0, now);
        ticks
    });
    assert_eq!(exclusions, [1, 2, 4, 8, 16, 32, 32]);
}

#[test]
fn only_a_node_whose_receivers_may_miss_is_evicted_for_holding_up_the_window() {
    let mut plan = plan_of(&[true; 6]);
    let head = plan.window();
    (1..=4).for_each(|node| plan.on_confirmed(NodeId(node), head));
    plan.set_may_miss(NodeId(6), true);
    let mut judge =
        |is_held_up| plan.judge(StreamState { head, is_held_up, rate: 0 }, Duration::ZERO);
    assert_eq!([judge(false), judge(true)], [vec![], vec![Event::Evict(NodeId(6), Exit::Behind)]]);
}

#[test]
fn an_origin_that_was_frozen_blames_nobody() {
    let mut plan = plan_of(&[true; 6]);
    plan.on_confirmed(NodeId(1), 1000);
    let (stream, later) =
        (StreamState { head: 1000, is_held_up: false, rate: 0 }, Duration::from_secs(9));
    assert_eq!((plan.judge(stream, later), plan.arrange(true, later)), (vec![], vec![]));
}
