//! How lanes end.

use super::*;

/// A lane with a small message that was sent, a large one of which one part of three was sent, and another small one.
fn half_sent() -> (Outbound, Vec<u8>) {
    let body: Vec<u8> = (0..2 * CHUNK + 10).map(|at| (at % 251) as u8).collect();
    let mut lane = attached(5, 1 << 20);
    send(&mut lane, b"before");
    send_as(&mut lane, &body, Flags::AT_LEAST_ONCE, None);
    send(&mut lane, b"behind");
    let mut batch = FrameBatch::new();
    assert!(lane.poll(FIRST, &mut batch, CHUNK));
    assert_eq!(batch.len(), 2);
    (lane, body)
}

#[test]
fn a_stop_lets_a_large_message_that_has_begun_go_to_its_end() {
    let (mut lane, _) = half_sent();
    assert!(lane.stop().is_empty(), "what goes before it may come back yet");
    assert!(!lane.is_open() && lane.credit() == 0 && !lane.request_credit());
    let frames = polled(&mut lane, FIRST);
    assert_eq!(frames.len(), 3, "two parts and the end: {frames:?}");
    assert!(matches!(frames[2], LaneFrame::Fin));
    assert!(!lane.has_frames_for(FIRST) && polled(&mut lane, FIRST).is_empty());
    assert_eq!(lane.ledger().in_flight, 3);
    // `Fin` is repeated in a new connection, once all frames have arrived.
    resume(&mut lane, SECOND, 3, credit(1, 5, 1 << 20)).unwrap();
    let frames = polled(&mut lane, SECOND);
    assert!(matches!(frames[..], [LaneFrame::Chunk(..), LaneFrame::Fin]), "{frames:?}");
    let back = lane.on_closed(2, &Skipped::default()).unwrap();
    assert_eq!(bodies(&back), [b"behind"]);
    assert!(back[0].message.flags.has(Flags::REROUTED) && lane.stop().is_empty());
    assert_eq!(lane.ledger().taken, 2);
}

#[test]
fn a_lane_that_is_over_keeps_no_room() {
    let (lane, _) = half_sent();
    let (mut dead, mut closed) = (lane.clone(), lane);
    assert_eq!(
        (dead.abort().len(), closed.on_closed(1, &Skipped::default()).unwrap().len()),
        (2, 2)
    );
    assert!(!dead.has_spare_memory() && !closed.has_spare_memory());
}

#[test]
fn what_was_not_handed_comes_back_behind_what_was() {
    let mut lane = attached(5, 100);
    send(&mut lane, b"taken");
    polled(&mut lane, FIRST);
    lane.on_credit(FIRST, &credit(1, 5, 100)).unwrap();
    let mut settled = lane.clone();
    send(&mut settled, b"not handed");
    let back = settled.stop();
    assert_eq!(bodies(&back), [b"not handed"]);
    assert_eq!(settled.ledger().in_flight, 0);
    send(&mut lane, b"handed");
    polled(&mut lane, FIRST);
    send(&mut lane, b"not handed");
    assert!(lane.stop().is_empty());
    assert!(matches!(polled(&mut lane, FIRST)[..], [LaneFrame::Fin]), "nothing more is handed");
    assert!(!lane.has_ended() && settled.has_frames_for(FIRST) && !settled.has_ended());
    assert_eq!(
        bodies(&lane.on_closed(1, &Skipped::default()).unwrap()),
        [&b"handed"[..], b"not handed"]
    );
}

#[test]
fn behind_the_end_nothing_is_given_back() {
    let mut lane = attached(5, 100);
    send(&mut lane, b"handed");
    let permit = lane.reserve();
    assert!(lane.on_reclaim(FIRST));
    polled(&mut lane, FIRST);
    assert!(lane.stop().is_empty());
    assert!(matches!(polled(&mut lane, FIRST)[..], [LaneFrame::Fin]));
    // A permit is dropped, and a late `Reclaim` arrives: the receiver has freed all credit already.
    assert!(!lane.unreserve(permit) && !lane.on_reclaim(FIRST));
    assert!(!lane.has_frames_for(FIRST) && polled(&mut lane, FIRST).is_empty());
    assert!(lane.on_closed(1, &Skipped::default()).unwrap().is_empty());
    assert_eq!(lane.ledger().taken, 1);
}

#[test]
fn a_large_message_that_has_begun_comes_back_whole() {
    let (mut lane, body) = half_sent();
    let back = lane.clone().on_closed(1, &Skipped::default()).unwrap();
    assert_eq!(bodies(&back), [body.clone(), b"behind".to_vec()]);
    // The receiver has only a part of the large message, and cannot have taken it: its outcome is known.
    let back = lane.abort();
    assert_eq!(bodies(&back), [body, b"behind".to_vec()]);
    assert!(back.iter().all(|it| it.message.flags.has(Flags::REROUTED)));
    assert_eq!(account(&lane), [3, 0, 1, 0, 0]);
}

#[test]
fn a_death_makes_unknown_what_was_handed() {
    let mut lane = attached(9, 100);
    let sent = tracked(&mut lane, b"handed");
    let cell = Arc::<ReceiptCell>::default();
    send_as(&mut lane, b"again", Flags::AT_LEAST_ONCE, Some(cell.clone()));
    polled(&mut lane, FIRST);
    let waits = tracked(&mut lane, b"waits");
    let back = lane.abort();
    assert_eq!(bodies(&back), [b"again".to_vec(), b"waits".to_vec()]);
    assert!(
        back[0].message.flags.has(Flags::REDELIVERED)
            && !back[0].message.flags.has(Flags::REROUTED)
    );
    assert!(
        back[1].message.flags.has(Flags::REROUTED)
            && !back[1].message.flags.has(Flags::REDELIVERED)
    );
    assert_eq!(sent.outcome(), Some(Outcome::Unknown));
    assert_eq!((cell.outcome(), waits.outcome()), (None, None));
    assert_eq!(account(&lane), [3, 0, 1, 0, 0]);
    sent.settle(Outcome::Taken);
    assert_eq!(sent.outcome(), Some(Outcome::Unknown), "an outcome is final");
    lane.on_credit(FIRST, &credit(2, 9, 100)).unwrap();
    assert_eq!(account(&lane), [3, 0, 1, 0, 0], "late");
    assert!(polled(&mut lane, SECOND).is_empty());

    let mut other = attached(9, 100);
    back.into_iter().for_each(|mut it| other.adopt(&mut it.message, MAX).unwrap());
    assert_eq!(account(&other), [0, 0, 0, 0, 2]);
    polled(&mut other, FIRST);
    other.on_credit(FIRST, &credit(2, 9, 100)).unwrap();
    assert_eq!((cell.outcome(), waits.outcome()), (Some(Outcome::Taken), Some(Outcome::Taken)));
    let mut sum = lane.ledger();
    sum += other.ledger();
    assert!(sum.balances(), "{sum}");
}

#[test]
fn what_did_not_arrive_is_not_unknown() {
    let mut lane = attached(9, 100);
    for body in [b"a", b"b"] {
        send(&mut lane, body);
        polled(&mut lane, FIRST);
    }
    resume(&mut lane, SECOND, 1, credit(0, 1, 100)).unwrap();
    assert_eq!(bodies(&lane.abort()), [b"b"]);
    assert_eq!(account(&lane), [2, 0, 1, 0, 0]);
}

#[test]
fn what_a_cut_lost_leaves_a_stopped_lane_too() {
    let mut lane = attached(9, 900);
    send(&mut lane, b"lost");
    polled(&mut lane, FIRST);
    assert!(lane.stop().is_empty(), "it was handed");
    lane.detach();
    resume(&mut lane, SECOND, 0, credit(0, 0, 0)).unwrap();
    assert_eq!(lane.stop().len(), 1, "it never arrived");
    assert!(matches!(polled(&mut lane, SECOND)[..], [LaneFrame::Fin]));
    assert_eq!(lane.ledger().in_flight, 0);
}

#[test]
fn a_settled_message_says_nothing_about_the_redelivery_of_others_in_its_frame() {
    let mut lane = attached(9, 100);
    send(&mut lane, b"once");
    send_as(&mut lane, b"again", Flags::AT_LEAST_ONCE, None);
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
    assert_eq!(lane.redeliverable().collect::<Vec<_>>(), [false, true]);
    lane.on_credit(FIRST, &credit(1, 9, 100)).unwrap();
    assert_eq!(lane.redeliverable().collect::<Vec<_>>(), [true]);
}
