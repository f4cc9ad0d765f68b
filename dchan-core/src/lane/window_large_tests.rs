//! Messages that are larger than the share of a lane, or than the whole window.

use super::*;

#[test]
fn a_message_larger_than_the_window_goes_alone() {
    let mut window = window(4, 100);
    let ids = lanes(&mut window, 2);
    window.balance_and_ask();
    window.on_received(ids[1], Volume::new(1, 20)).unwrap();
    window.on_want(ids[0], &want(NONE, true, 5_000)).unwrap();
    assert!(window.balance_and_ask().granted.is_empty(), "something is stored");
    window.on_taken(ids[1], Volume::new(1, 20));
    assert!(window.balance_and_ask().granted.contains(&ids[0]));
    assert_eq!(window.announce_limit(ids[0]).bytes, 5_000);
    window.on_want(ids[1], &want(NONE, true, 6_000)).unwrap();
    window.balance_and_ask();
    assert!(window.announce_limit(ids[1]).bytes < 6_000, "one at a time");
    window.on_received(ids[0], Volume::new(0, 4_000)).unwrap();
    window.on_received(ids[0], Volume::new(1, 1_000)).unwrap();
    window.balance_and_ask();
    assert!(window.announce_limit(ids[1]).bytes < 6_000, "it is not taken");
    window.on_taken(ids[0], Volume::new(1, 5_000));
    window.balance_and_ask();
    assert_eq!(window.announce_limit(ids[1]).bytes, 6_000);
}

#[test]
fn a_lane_gets_its_byte_beside_a_large_message_until_the_buffer_is_full() {
    let mut window = window(8, 100);
    let large = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_want(large, &want(Volume::new(7, 0), true, 500)).unwrap();
    let early = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    assert!(window.unused(early) > 0);

    window.on_received(large, Volume::new(1, 500)).unwrap();
    let late = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    assert_eq!(window.unused(late), 0);
}

#[test]
fn a_lane_that_was_cut_in_a_large_message_can_have_it_again() {
    let mut window = window(4, 100);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_want(id, &want(NONE, true, 5_000)).unwrap();
    window.balance_and_ask();
    window.on_received(id, Volume::new(0, 3_000)).unwrap();
    window.attach(id, true);
    window.balance_and_ask();
    window.on_want(id, &want(NONE, true, 5_000)).unwrap();
    window.balance_and_ask();
    assert_eq!(window.announce_limit(id).bytes, 5_000);
}

#[test]
fn a_message_that_just_fits_waits_for_nothing() {
    let mut window = window(4, 400);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_want(id, &want(NONE, true, 400)).unwrap();
    assert!(!window.accounts[&id].is_short_of_bytes());
    window.on_want(id, &want(NONE, true, 401)).unwrap();
    assert!(window.accounts[&id].is_short_of_bytes());
}

#[test]
fn a_message_beyond_the_capacity_holds_up_the_others_only_once_it_is_there() {
    let mut window = window(4, 100);
    let [large, small] = lanes(&mut window, 2).try_into().unwrap();
    window.on_want(large, &want(NONE, true, 5_000)).unwrap();
    window.balance_and_ask();
    assert_eq!(window.announce_limit(large).bytes, 5_000);
    let goes_on = |window: &mut Window| {
        let all = Volume::new(1, window.accounts[&small].unused().bytes);
        window.on_received(small, all).unwrap();
        window.on_taken(small, all);
        window.balance_and_ask();
        window.accounts[&small].unused().bytes > 0
    };
    for _ in 0..4 {
        window.on_received(large, Volume::new(0, 1_000)).unwrap();
        assert!(goes_on(&mut window), "it is on its way");
    }
    window.on_received(large, Volume::new(1, 1_000)).unwrap();
    assert!(!goes_on(&mut window), "it fills the room");
    window.on_taken(large, Volume::new(1, 5_000));
    assert!(window.balance_and_ask().granted.contains(&small));
}

#[test]
fn a_large_message_that_waits_for_another_one_holds_up_no_small_ones() {
    let mut window = window(30, 1_000);
    let [first, second, small] = lanes(&mut window, 3).try_into().unwrap();
    window.on_want(first, &want(NONE, true, 5_000)).unwrap();
    window.balance_and_ask();
    window.on_want(second, &want(NONE, true, 3_000)).unwrap();
    for _ in 0..9 {
        window.balance_and_ask();
        let all = window.accounts[&small].unused();
        assert!(all.messages > 0 && all.bytes > 0);
        window.on_received(small, all).unwrap();
        window.on_taken(small, all);
    }
    // The second lane is served as soon as the message of the first one has arrived.
    window.on_received(first, Volume::new(1, 5_000)).unwrap();
    window.on_taken(first, Volume::new(1, 5_000));
    window.balance_and_ask();
    assert_eq!(window.announce_limit(second).bytes, 3_000);
}

#[test]
fn a_large_message_without_message_credit_holds_up_no_other() {
    let mut window = window(4, 400);
    lanes(&mut window, 1);
    window.balance_and_ask();
    let second = lanes(&mut window, 1)[0];
    window.on_want(second, &want(NONE, true, 5_000)).unwrap();
    assert!(window.balance_and_ask().granted.is_empty(), "the first one has all messages");
    assert_eq!(window.announce_limit(second), NONE);
}

#[test]
fn what_a_large_message_needs_comes_on_top_and_no_other_credit_of_its_lane() {
    let mut window = window(9, 900);
    let ids = lanes(&mut window, 3);
    window.balance_and_ask();
    window.on_want(ids[0], &want(NONE, true, 310)).unwrap();
    window.balance_and_ask();
    assert_eq!(window.announce_limit(ids[0]).bytes, 310);
    ids[1..].iter().for_each(|id| window.remove(*id));
    window.balance_and_ask();
    assert_eq!(window.announce_limit(ids[0]).bytes, 900, "nobody else wants any");
    lanes(&mut window, 1);
    window.balance_and_ask();
    assert_eq!(window.used().bytes + window.division.headroom.bytes, 900 + 310);
}
