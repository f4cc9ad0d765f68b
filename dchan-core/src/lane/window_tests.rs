use super::*;
use crate::wire::CHUNK;

#[path = "window_large_tests.rs"]
mod large;
#[path = "window_walk_tests.rs"]
mod walk;

fn window(messages: u64, bytes: u64) -> Window {
    Window::new(Volume::new(messages, bytes))
}

/// Adds lanes that want a share, and are past being newcomers.
fn lanes(window: &mut Window, count: usize) -> Vec<AccountId> {
    let ids: Vec<_> = (0..count).map(|_| window.add()).collect();
    for id in &ids {
        window.attach(*id, true);
        window.change(*id, |account| account.was_ever_asked = true);
    }
    ids
}

impl Window {
    /// Distributes credit, and counts the requests to return some as sent. No credit follows them.
    fn balance_and_ask(&mut self) -> Grants {
        let grants = self.balance();
        for id in &grants.reclaim {
            self.change(*id, |account| account.reclaim = Reclaim::Sent);
        }
        grants
    }
}

fn want(returned: Volume, wanting: bool, need_bytes: u64) -> Want {
    let Volume { messages, bytes } = returned;
    Want { returned_messages: messages, returned_bytes: bytes, wanting, need_bytes, flush_below: 0 }
}

const NONE: Volume = Volume { messages: 0, bytes: 0 };

#[test]
fn the_only_lane_gets_everything_and_more_when_half_is_taken() {
    let mut window = window(4, 400);
    let id = lanes(&mut window, 1)[0];
    assert_eq!(window.balance_and_ask(), Grants { granted: vec![id], reclaim: vec![] });
    assert_eq!(window.announce_limit(id), Volume::new(4, 400));
    assert_eq!(window.balance_and_ask(), Grants::default());
    window.on_received(id, Volume::new(4, 40)).unwrap();
    window.on_taken(id, Volume::new(1, 10));
    assert!(window.has_unsent_ack(id));
    assert_eq!(window.balance_and_ask(), Grants::default(), "less than half");
    window.on_taken(id, Volume::new(1, 10));
    assert_eq!(window.balance_and_ask().granted, [id]);
    assert_eq!(window.announce_limit(id).messages, 6);
    assert!(!window.has_unsent_ack(id));
    assert_eq!(window.used().messages, 4);
}

/// A lane that has accepted a message ahead of its credit cannot return the half of that credit which it has.
#[test]
fn lanes_that_each_hold_one_unit_of_credit_do_not_wait_for_each_other() {
    for (returned, capacity) in [(Volume::new(1, 0), 1), (Volume::new(0, 400), 8)] {
        let mut window = window(capacity, 400);
        let holder = lanes(&mut window, 1)[0];
        window.balance_and_ask();
        let first = lanes(&mut window, 1)[0];
        assert_eq!(window.balance_and_ask().reclaim, [holder]);
        window.on_want(holder, &want(returned, true, 0)).unwrap();
        window.balance_and_ask();
        assert!(window.unused(holder) + window.unused(first) > 0, "{returned:?}: {window:?}");
    }
}

#[test]
fn a_limit_in_bytes_is_overdrawn_by_one_chunk_only() {
    let mut window = window(8, 400);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    let chunk = CHUNK as u64;
    window.on_received(id, Volume::new(1, 400 + chunk)).unwrap();
    // Empty messages are taken, and a connection is new: both bring credit in messages, and none in bytes.
    window.on_received(id, Volume::new(4, 0)).unwrap();
    window.on_taken(id, Volume::new(1, 0));
    window.enqueue_all_short();
    window.balance_and_ask();
    assert!(window.on_received(id, Volume::new(1, 1)).is_err());
    window.attach(id, true);
    window.balance_and_ask();
    assert!(window.on_received(id, Volume::new(1, 1)).is_err());
    window.on_taken(id, Volume::new(1, 1 + chunk));
    window.enqueue_all_short();
    window.balance_and_ask();
    window.on_received(id, Volume::new(1, 1 + chunk)).unwrap();
}

#[test]
fn a_share_is_filled_up_for_those_who_keep_the_rest_for_permits() {
    let mut window = window(4, 400);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_received_local(id, Volume::new(1, 10));
    window.request_credit(id);
    assert_eq!(
        window.balance_and_ask(),
        Grants::default(),
        "it can be taken, and brings some then"
    );
    window.on_taken(id, Volume::new(1, 10));
    assert_eq!((window.balance_and_ask(), window.unused(id)), (Grants::default(), 3));
    window.request_credit(id);
    assert_eq!((window.balance_and_ask().granted, window.unused(id)), (vec![id], 4));
    window.request_credit(id);
    assert_eq!(window.balance_and_ask(), Grants::default(), "there is no more");
    window.on_received(id, Volume::new(1, 10)).unwrap();
    window.on_taken(id, Volume::new(1, 10));
    window.enqueue_all_short();
    assert_eq!((window.balance_and_ask().granted, window.unused(id)), (vec![id], 4));
}

#[test]
fn those_who_stay_share_what_others_had() {
    let mut window = window(4, 400);
    let ids = lanes(&mut window, 2);
    window.balance_and_ask();
    window.detach(ids[0]);
    assert_eq!((window.balance_and_ask().granted, window.unused(ids[1])), (vec![ids[1]], 4));
}

#[test]
fn more_than_was_granted_is_a_fault_and_changes_nothing() {
    let mut window = window(2, 100);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    let found = window.on_received(id, Volume::new(3, 1)).unwrap_err();
    assert_eq!(found, LaneFault::Credit { what: "messages", expected: 2, found: 3 });
    let most = 100 + CHUNK as u64;
    let found = window.on_received(id, Volume::new(1, most + 1)).unwrap_err();
    assert_eq!(found, LaneFault::Credit { what: "bytes", expected: most, found: most + 1 });
    assert_eq!(window.used(), Volume::new(2, 100));
    window.on_received(id, Volume::new(2, most)).unwrap();
    assert_eq!(window.used(), Volume::new(2, most));
    window.on_taken(id, Volume::new(2, most));
    assert_eq!(window.used(), NONE);
}

#[test]
fn new_credit_counts_from_where_an_overdraft_ended() {
    let mut window = window(4, 10);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_received(id, Volume::new(1, 5_000)).unwrap();
    window.on_taken(id, Volume::new(1, 5_000));
    assert_eq!(window.balance_and_ask().granted, [id]);
    assert_eq!(window.announce_limit(id).bytes, 5_010);
    assert_eq!(window.used(), Volume::new(4, 10));
}

#[test]
fn lies_about_credit_are_faults() {
    let mut window = window(4, 400);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_received(id, Volume::new(1, 10)).unwrap();
    let lies = [
        want(Volume::new(4, 0), true, 0),
        want(Volume::new(0, 401), true, 0),
        want(Volume::new(u64::MAX, u64::MAX), true, u64::MAX),
        want(NONE, true, u64::MAX),
    ];
    for lie in lies {
        assert!(window.on_want(id, &lie).is_err(), "{lie:?}");
    }
    let mut window = window.largest(1_000);
    window.on_received(id, Volume::new(0, 100)).unwrap();
    let most = 10 + 1_000;
    assert!(window.on_want(id, &want(NONE, true, most + 1)).is_err());
    assert!(window.on_want(id, &want(NONE, true, most)).is_ok());
    assert!(window.on_want(id, &want(Volume::new(3, 390), true, 0)).is_ok());
    assert!(window.on_want(id, &want(Volume::new(2, 0), true, 0)).is_ok(), "old news");
    assert_eq!(window.accounts[&id].returned, Volume::new(3, 390));
}

#[test]
fn a_cut_frees_unused_credit_and_keeps_what_has_come() {
    let mut window = window(4, 400);
    let ids = lanes(&mut window, 2);
    window.balance_and_ask();
    window.on_received(ids[0], Volume::new(1, 10)).unwrap();
    window.on_received(ids[0], Volume::new(0, 70)).unwrap();
    window.detach(ids[0]);
    assert_eq!(window.used(), Volume::new(3, 210), "a part of a large message is discarded");
    assert!(!window.has_unsent_ack(ids[0]));
    window.attach(ids[0], true);
    window.balance_and_ask();
    assert_eq!(window.announce_limit(ids[0]).messages, 2);
    window.remove(ids[0]);
    assert_eq!((window.used(), window.stored.bytes), (Volume::new(2, 200), 0));
    window.remove(ids[1]);
    assert_eq!((window.used(), window.wanting.len()), (NONE, 0));
    assert_eq!(window.balance_and_ask(), Grants::default());
}

#[test]
fn a_newcomer_gets_its_share_when_others_give_back() {
    let mut window = window(4, 400);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    let second = lanes(&mut window, 1)[0];
    assert_eq!(window.balance_and_ask(), Grants { granted: vec![], reclaim: vec![first] });
    assert_eq!(window.balance_and_ask(), Grants::default(), "asked once");
    window.on_want(first, &want(Volume::new(3, 300), true, 0)).unwrap();
    let grants = window.balance_and_ask();
    assert!(grants.granted.contains(&second) && grants.reclaim.is_empty(), "{grants:?}");
    assert_eq!(window.announce_limit(second), Volume::new(2, 200));
    assert!(window.used().messages <= 4);
}

#[test]
fn permits_in_this_process_are_not_asked_for_again_until_one_is_dropped() {
    let mut window = window(4, 400);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    let second = lanes(&mut window, 1)[0];
    assert_eq!(window.balance_and_ask().reclaim, [first]);
    // Permits hold all credit, and another message waits.
    assert!(!window.return_credit(first, 4, true));
    assert_eq!(window.balance_and_ask(), Grants::default(), "it would answer the same for ever");
    window.on_permit_released();
    assert_eq!(window.balance_and_ask().reclaim, [first]);
    assert!(window.return_credit(first, 3, true));
    assert_eq!(window.balance_and_ask().granted, [second]);
}

#[test]
fn an_answer_that_gives_nothing_back_is_not_asked_for_again() {
    let mut window = window(4, 400);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    let second = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    // Permits hold all credit.
    window.on_want(first, &want(NONE, false, 0)).unwrap();
    window.balance_and_ask();
    for _ in 0..3 {
        window.on_want(first, &want(NONE, false, 0)).unwrap();
        assert_eq!(window.balance_and_ask(), Grants::default());
    }
    window.on_want(first, &want(Volume::new(4, 400), false, 0)).unwrap();
    assert_eq!(window.balance_and_ask().granted, [second, first]);
    assert_eq!(window.announce_limit(second), Volume::new(3, 399));
    assert_eq!(window.unused(first), 1, "its standing credit");
}

#[test]
fn what_is_taken_is_a_reason_to_ask_again() {
    let mut window = window(4, 400);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    lanes(&mut window, 1);
    assert_eq!(window.balance_and_ask().reclaim, [first]);
    window.on_want(first, &want(NONE, true, 0)).unwrap();
    // An empty message frees only one message of credit.
    window.on_received(first, Volume::new(1, 0)).unwrap();
    assert_eq!(window.balance_and_ask(), Grants::default());
    window.on_taken(first, Volume::new(1, 0));
    assert_eq!(window.balance_and_ask().reclaim, [first]);
}

#[test]
fn messages_alone_are_asked_back_too_and_nobody_waits_twice() {
    let mut window = window(4, 400);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    let second = lanes(&mut window, 1)[0];
    window.on_want(first, &want(Volume::new(0, 300), true, 0)).unwrap();
    window.on_want(second, &want(NONE, true, 0)).unwrap();
    assert_eq!(window.credit_waiters, [second, first]);
    let grants = window.balance_and_ask();
    assert_eq!((&grants.granted[..], &grants.reclaim[..]), (&[second][..], &[first][..]));
    assert_eq!(window.announce_limit(second), Volume::new(0, 200));
}

#[test]
fn a_lane_without_credit_stays_in_the_queue() {
    let mut window = window(2, 100);
    let ids = lanes(&mut window, 2);
    window.balance_and_ask();
    // A third lane finds no free bytes, and later no free messages.
    let third = lanes(&mut window, 1)[0];
    (0..3).for_each(|_| assert!(window.balance_and_ask().granted.iter().all(|id| *id == third)));
    for id in ids {
        window.on_received(id, Volume::new(1, 50)).unwrap();
        window.on_taken(id, Volume::new(1, 50));
    }
    window.balance_and_ask();
    let limit = window.announce_limit(third);
    assert!(limit.messages > 0 && limit.bytes > 0, "{limit:?}");
}

#[test]
fn a_sender_in_this_process_is_not_asked_again_for_what_it_has_just_got() {
    let mut window = window(8, 800);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    // The first lane has more stored messages than its share, and the second one can have no more than one.
    window.on_received_local(first, Volume::new(7, 70));
    let second = lanes(&mut window, 1)[0];
    let settle = |window: &mut Window| {
        let asked = |window: &mut Window| window.balance_and_ask().reclaim.contains(&first);
        let rounds = (0..100).take_while(|_| asked(window) && window.return_credit(first, 0, true));
        assert!(rounds.count() < 10, "it goes on for ever");
    };
    settle(&mut window);
    assert_eq!(window.unused(second), 1);
    window.on_received(second, Volume::new(1, 10)).unwrap();
    window.on_permit_released();
    settle(&mut window);
    window.on_taken(second, Volume::new(1, 10));
    settle(&mut window);
    assert_eq!(window.unused(second), 1);
}

#[test]
fn lanes_that_rest_give_back_so_that_others_can_have_more() {
    let mut window = window(8, 8_000);
    let ids = lanes(&mut window, 4);
    window.balance_and_ask();
    let mut reclaimed = Vec::new();
    for _ in 0..200 {
        window.on_received(ids[0], Volume::new(1, 10)).unwrap();
        window.on_taken(ids[0], Volume::new(1, 10));
        let grants = window.balance_and_ask();
        for id in grants.reclaim {
            assert_ne!(id, ids[0], "it works");
            let unused = window.accounts[&id].unused();
            window.on_want(id, &want(unused, false, 0)).unwrap();
            reclaimed.push(id);
        }
    }
    reclaimed.sort_unstable();
    assert_eq!(reclaimed, ids[1..]);
    assert!(ids[1..].iter().all(|id| window.unused(*id) == 1), "their standing credit");
    assert!(window.accounts[&ids[0]].used().messages > 2, "{:?}", window.accounts[&ids[0]]);
}

#[test]
fn a_sender_in_this_process_takes_its_credit_without_being_told() {
    let mut window = window(4, 400);
    let ids = lanes(&mut window, 2);
    ids.iter().for_each(|id| window.request_credit(*id));
    window.balance_and_ask();
    assert_eq!(window.unused(ids[0]), 2);
    window.on_received_local(ids[0], Volume::new(1, 50));
    window.on_received_local(ids[0], Volume::new(0, 20));
    assert_eq!((window.unused(ids[0]), window.stored.bytes), (1, 70));
    // Reserved messages stay with the lane, and so do all bytes for them.
    window.return_credit(ids[0], 1, true);
    assert_eq!((window.unused(ids[0]), window.used()), (1, Volume::new(4, 400)));
    window.return_credit(ids[0], 0, false);
    assert_eq!((window.unused(ids[0]), window.used()), (0, Volume::new(3, 270)));
    assert_eq!(window.wanting.len(), 1);
    window.on_taken(ids[0], Volume::new(1, 70));
    assert_eq!((window.used(), window.stored.bytes), (Volume::new(2, 200), 0));
    window.request_credit(ids[0]);
    assert_eq!(window.wanting.len(), 2);
    assert_eq!(window.balance_and_ask().granted, [ids[0]]);
    assert_eq!(window.unused(ids[0]), 2);
    window.on_received_local(ids[0], Volume::new(1, 200));
    assert_eq!(window.unused(ids[0]), 0, "there are no bytes");
}

#[test]
fn a_lane_that_was_asked_waits_for_its_own_answer() {
    let mut window = window(4, 400);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    lanes(&mut window, 1);
    assert_eq!(window.balance_and_ask().reclaim, [first]);
    window.on_received(first, Volume::new(3, 300)).unwrap();
    window.on_taken(first, Volume::new(3, 300));
    assert!(!window.accounts[&first].is_queued);
    window.on_want(first, &want(NONE, true, 0)).unwrap();
    assert!(window.accounts[&first].is_queued);
}

#[test]
fn bytes_alone_are_asked_back_too() {
    let mut window = window(4, 400);
    let first = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_received(first, Volume::new(4, 40)).unwrap();
    window.on_taken(first, Volume::new(2, 20));
    let second = lanes(&mut window, 1)[0];
    let grants = window.balance_and_ask();
    assert_eq!(grants.reclaim, [first], "it has 360 of 400, and messages no more than its share");
    assert_eq!(window.announce_limit(second), Volume::new(2, 20));
}

#[test]
fn whoever_reads_may_be_behind_by_what_the_inbox_and_a_frame_hold() {
    assert_eq!(window(4, 400).max_unconfirmed(), 4 + MAX_MESSAGES_IN_FRAME);
}

#[test]
fn an_idle_worker_lends_a_free_quarter_of_its_slots() {
    for (jobs, unused) in [(24, 76), (25, 100), (49, 100)] {
        let mut window = window(100, 1 << 20).lends_slots();
        let id = lanes(&mut window, 1)[0];
        window.balance_and_ask();
        window.on_received(id, Volume::new(jobs, jobs)).unwrap();
        for _ in 0..jobs {
            assert_eq!(window.balance_and_ask(), Grants::default());
            window.on_taken(id, Volume::new(1, 1));
        }
        window.balance_and_ask();
        assert_eq!(window.unused(id), unused, "after {jobs} jobs");
        assert!(!window.has_credit_waiters());
    }
}

#[test]
fn a_thousand_lanes_that_begin_one_by_one_cause_a_few_notices_each() {
    let mut window = Window::new(DEFAULT_CAPACITY);
    let mut notices = 0;
    for _ in 0..1000 {
        let id = window.add();
        window.attach(id, true);

        let mut grants = window.balance();
        while grants != Grants::default() {
            notices += grants.granted.len() + grants.reclaim.len();
            for asked in grants.reclaim {
                let account = &window.accounts[&asked];
                let all = account.returned + account.unused();
                window.take_reclaims(asked);
                window.on_want(asked, &want(all, false, 0)).unwrap();
            }
            grants = window.balance();
        }
    }

    assert!(notices < 6 * 1000, "{notices}");
    assert!((0..1000).all(|id| window.unused(id) > 0));
    assert!(!window.has_credit_waiters() && !window.waits_for_heartbeat());
}

#[test]
fn a_lane_that_is_held_back_gets_only_the_bytes_for_the_request_that_has_its_slot() {
    let mut window = window(1, 1 << 20).lends_slots();
    window.keep_standing_slots();
    let id = lanes(&mut window, 1)[0];
    window.balance();
    window.hold_back(id, true);

    window.on_want(id, &want(NONE, true, 500_000)).unwrap();
    window.balance();
    window.on_received(id, Volume::new(1, 500_000)).unwrap();
    window.on_taken(id, Volume::new(1, 500_000));
    assert_eq!(window.balance(), Grants::default());

    window.hold_back(id, false);
    assert_eq!(window.balance().granted, [id]);
}

#[test]
fn an_odd_slot_does_not_move_between_two_local_lanes_without_end() {
    let mut window = window(3, 1 << 20).lends_slots();
    let ids = lanes(&mut window, 2);
    window.enqueue_all_short();
    window.balance_and_ask();
    ids.iter().for_each(|id| window.on_received_local(*id, Volume::new(1, 10)));
    let mut is_balanced = || {
        let reclaim = window.balance_and_ask().reclaim;
        !reclaim.into_iter().any(|id| window.return_credit(id, 0, true))
    };
    assert!((0..10).any(|_| is_balanced()));
    assert_eq!(ids.iter().map(|id| window.unused(*id)).sum::<u64>(), 1);
}

#[test]
fn a_standing_slot_does_not_move_between_a_server_and_its_local_lane_without_end() {
    let mut window = window(4, 1 << 20).lends_slots();
    window.keep_standing_slots();
    let ids = [window.add(), window.add()];
    for id in ids {
        window.attach(id, false);
        window.offer_standing_slots(id);
    }
    assert_eq!(window.balance_and_ask().granted, ids);

    assert!(!window.return_credit(ids[0], 0, false));
    assert_eq!(window.balance_and_ask(), Grants::default());
}

#[test]
fn a_caller_that_is_asked_for_its_slots_gets_one_behind_the_request() {
    let mut window = window(16, 1 << 20).lends_slots();
    window.keep_standing_slots();
    let ids = [window.add(), window.add()];
    for id in ids {
        window.attach(id, false);
        window.offer_standing_slots(id);
    }
    window.want_slots(ids[0], true);
    window.balance();
    window.want_slots(ids[1], true);
    window.on_received(ids[1], Volume::new(1, 10)).unwrap();
    assert_eq!(window.balance().reclaim, [ids[0]]);

    let asked_for = window.announce_limit(ids[0]);
    assert_eq!(window.take_reclaims(ids[0]), 1);
    assert_eq!(window.announce_limit(ids[0]), asked_for + Volume::new(1, 1));
}

#[test]
fn a_lane_that_was_asked_gets_its_standing_bytes_again_before_it_answers() {
    let mut window = window(1000, 1 << 20);
    let id = lanes(&mut window, 1)[0];
    window.balance();
    let bytes = window.announce_limit(id).bytes;
    lanes(&mut window, 1);
    assert_eq!(window.balance_and_ask().reclaim, [id]);

    window.on_received(id, Volume::new(1, bytes)).unwrap();
    window.on_taken(id, Volume::new(1, bytes));
    window.balance();
    assert!(window.unused(id) > 0);
}

#[test]
fn a_local_lane_is_also_overdrawn_in_bytes() {
    let mut window = window(1000, 400);
    let id = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    window.on_received_local(id, Volume::new(1, 400));
    assert!(!window.is_overdrawn(id));
    window.on_received_local(id, Volume::new(1, 400));
    assert!(window.is_overdrawn(id));
}

#[test]
fn a_large_first_message_gets_credit_that_an_idle_lane_holds() {
    let mut window = window(2, 400);
    let idle = lanes(&mut window, 1)[0];
    window.balance_and_ask();
    let large = lanes(&mut window, 1)[0];
    window.on_want(large, &want(NONE, true, 2 * CHUNK as u64)).unwrap();
    assert_eq!(window.balance_and_ask().reclaim, [idle]);
    window.on_want(idle, &want(Volume::new(2, 400), false, 0)).unwrap();
    assert_eq!(window.balance_and_ask().granted, [large, idle]);
}
