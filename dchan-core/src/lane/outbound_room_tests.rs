//! Credit that lanes have, request, and return.

use super::*;

#[test]
fn permits_hold_credit_within_their_connection() {
    let mut lane = attached(3, 100);
    let permit = lane.reserve();
    let other = lane.reserve();
    assert_eq!(lane.credit(), 1);
    lane.unreserve(permit);
    assert_eq!(lane.credit(), 2);
    resume(&mut lane, SECOND, 0, credit(0, 3, 100)).unwrap();
    let new = lane.reserve();
    lane.unreserve(other);
    assert_eq!(lane.credit(), 2, "a permit of the old connection frees nothing in the new one");
    lane.unreserve(new);
    lane.unreserve(new);
    assert_eq!(lane.credit(), 3);
}

#[test]
fn credit_that_permits_hold_goes_back_with_the_last_one() {
    let mut lane = attached(5, 100);
    let (first, second) = (lane.reserve(), lane.reserve());
    assert!(lane.on_reclaim(FIRST));
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::Want(want)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert_eq!((want.returned_messages, want.returned_bytes, want.wanting), (3, 0, false));
    assert!(!lane.unreserve(first) && !lane.has_frames_for(FIRST));
    assert!(lane.unreserve(second) && lane.has_frames_for(FIRST));
    // The last permit is used, so that only the rest of its credit is returned, less that for one message.
    send(&mut lane, b"abc");
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::Data(..), LaneFrame::Want(want)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert_eq!((want.returned_messages, want.returned_bytes), (3, 96));
    assert!(lane.credit() == 1 && !lane.has_frames_for(FIRST));
}

#[test]
fn a_permit_keeps_the_room_of_one_message_and_no_more() {
    let mut lane = attached(5, 1 << 20);
    lane.reserve();
    assert!(lane.on_reclaim(FIRST));
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::Want(want)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert_eq!((want.returned_messages, want.returned_bytes), (4, (1 << 20) - CHUNK as u64));
}

/// Granted credit counts from the lane's beginning, including what was returned.
#[test]
fn credit_may_go_back_and_forth_for_ever() {
    const ROOM: u64 = 1 << 40;
    let mut lane = attached(5, ROOM);
    for round in 1..1000 {
        assert!(lane.on_reclaim(FIRST));
        lane.on_credit(FIRST, &credit(0, 5 * (round + 1), ROOM * (round + 1))).unwrap();
        // The lane has also kept the credit for one message.
        assert_eq!((lane.credit(), lane.granted_bytes()), (6, ROOM + 1));
    }
}

#[test]
fn credit_is_asked_for_and_given_back() {
    let mut lane = attached(5, 100);
    send(&mut lane, b"abc");
    assert!(!lane.request_credit(), "it wants already");
    assert!(lane.on_reclaim(FIRST));
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::Data(..), LaneFrame::Want(want)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert_eq!((want.returned_messages, want.returned_bytes, want.wanting), (3, 96, true));
    assert!(lane.on_reclaim(FIRST), "nothing was sent since");
    assert!(matches!(polled(&mut lane, FIRST)[..], [LaneFrame::Want(Want { wanting: false, .. })]));
    assert!(lane.request_credit() && lane.has_frames_for(FIRST));
    assert!(matches!(polled(&mut lane, FIRST)[..], [LaneFrame::Want(Want { wanting: true, .. })]));
    lane.on_credit(FIRST, &credit(1, 7, 300)).unwrap();
    assert_eq!(lane.credit(), 3, "7, less 3 that went back, less 1 that was sent");
}

#[test]
fn who_waits_for_all_to_be_taken_is_named_once_in_each_connection() {
    let said = |lane: &mut Outbound, connection| {
        assert!(lane.has_frames_for(connection));
        match polled(lane, connection).pop() {
            Some(LaneFrame::Want(want)) => want.flush_below,
            other => panic!("{other:?}"),
        }
    };
    let mut lane = attached(5, 100);
    lane.request_flush();
    assert!(!lane.has_frames_for(FIRST), "nothing is open");
    for number in [1, 2] {
        send(&mut lane, b"abc");
        lane.request_flush();
        assert_eq!(said(&mut lane, FIRST), number);
        lane.request_flush();
        assert!(!lane.has_frames_for(FIRST), "it is said");
    }
    lane.detach();
    resume(&mut lane, SECOND, 2, credit(1, 5, 100)).unwrap();
    assert_eq!(said(&mut lane, SECOND), 2, "it may have been lost");
    lane.detach();
    resume(&mut lane, THIRD, 2, credit(2, 5, 100)).unwrap();
    assert!(!lane.has_frames_for(THIRD), "all is taken");
    send(&mut lane, b"abc");
    polled(&mut lane, THIRD);
    lane.stop();
    assert!(matches!(polled(&mut lane, THIRD)[..], [LaneFrame::Fin]));
    lane.request_flush();
    assert!(!lane.has_frames_for(THIRD), "its end will be told");
}

#[test]
fn a_message_is_lone_while_those_before_it_may_be_taken() {
    let untold = ACK_BATCH.bytes as usize;
    for (len, most) in [(1, ACK_BATCH.messages), (untold, 2), (untold + 1, 1), (1 << 20, 1)] {
        let mut lane = attached(1000, 1 << 30);
        for _ in 0..most {
            send(&mut lane, &vec![0; len]);
            assert!(lane.has_few_unsettled(), "of {len} bytes");
        }
        send(&mut lane, &vec![0; len]);
        assert!(!lane.has_few_unsettled(), "{} of {len} bytes", most + 1);
    }
}

#[test]
fn a_message_without_credit_asks_for_some() {
    let mut lane = attached(1, 100);
    lane.on_reclaim(FIRST);
    // This uses the credit that the lane has kept.
    send(&mut lane, b"a");
    polled(&mut lane, FIRST);
    send(&mut lane, b"a permit of long ago");
    assert!(lane.has_frames_for(FIRST));
    assert!(matches!(polled(&mut lane, FIRST)[..], [LaneFrame::Want(Want { wanting: true, .. })]));
    lane.on_credit(FIRST, &credit(0, 2, 200)).unwrap();
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
}

#[test]
fn a_small_message_may_pass_the_limit_in_bytes_by_a_chunk() {
    let mut lane = attached(5, 10);
    send(&mut lane, &[1; 9]);
    assert_eq!(lane.credit(), 4);
    send(&mut lane, &vec![2; CHUNK]);
    assert_eq!(lane.credit(), 0, "the limit is passed");
    let frames = polled(&mut lane, FIRST);
    assert_eq!(frames.len(), 1);
    send(&mut lane, &[3; 2]);
    assert!(polled(&mut lane, FIRST).is_empty() && !lane.has_frames_for(FIRST));
    lane.on_credit(FIRST, &credit(0, 5, 11)).unwrap();
    assert_eq!(polled(&mut lane, FIRST).len(), 1);
}

#[test]
fn a_batch_with_little_room_says_that_there_is_more() {
    let mut lane = attached(9, 1 << 20);
    // Two of these messages fit into a frame.
    (0..5).for_each(|_| send(&mut lane, &vec![1; CHUNK]));
    let mut batch = FrameBatch::new();
    assert!(lane.poll(FIRST, &mut batch, 1) && lane.has_frames_for(FIRST));
    assert_eq!(batch.len(), 1);
    assert!(lane.poll(FIRST, &mut batch, usize::MAX) == lane.has_frames_for(FIRST));
    assert!(!lane.has_frames_for(FIRST));
    assert_eq!(batch.len(), 3);
}

#[test]
fn a_large_message_waits_until_all_of_it_is_granted() {
    let len = 2 * CHUNK as u64 + 10;
    let mut lane = attached(5, 100);
    send(&mut lane, b"small");
    send(&mut lane, &vec![1; len as usize]);
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::Data(..), LaneFrame::Want(want)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert_eq!((want.need_bytes, want.wanting), (5 + len, true));
    lane.on_credit(FIRST, &credit(0, 5, 5 + len - 1)).unwrap();
    assert!(polled(&mut lane, FIRST).is_empty(), "not asked twice");
    lane.on_credit(FIRST, &credit(0, 5, 5 + len)).unwrap();
    let frames = polled(&mut lane, FIRST);
    assert_eq!(frames.len(), 3);
    for (at, frame) in frames.iter().enumerate() {
        let LaneFrame::Chunk(header, chunk) = frame else {
            panic!("{frame:?}")
        };
        assert_eq!((header.frame_no, header.first_seq), (1 + at as u64, 1));
        assert_eq!((chunk.first, chunk.last, chunk.total), (at == 0, at == 2, len));
    }
    // The large message is resumed after its first part, and needs a new grant.
    resume(&mut lane, SECOND, 2, credit(1, 5, 5 + CHUNK as u64)).unwrap();
    let frames = polled(&mut lane, SECOND);
    assert!(
        matches!(frames[..], [LaneFrame::Want(Want { need_bytes, .. })] if need_bytes == 5 + len)
    );
    lane.on_credit(SECOND, &credit(1, 5, 5 + len)).unwrap();
    assert_eq!(polled(&mut lane, SECOND).len(), 2);
    lane.on_credit(SECOND, &credit(2, 5, 5 + len)).unwrap();
    assert_eq!(account(&lane), [2, 2, 0, 0, 0]);
}

#[test]
fn credit_that_was_asked_for_and_not_used_yet_is_missed() {
    let mut lane = attached(10, 1000);
    lane.on_reclaim(FIRST);
    assert!(!lane.signals.wanting, "nothing was sent");
    assert!(lane.request_credit());
    lane.on_credit(FIRST, &credit(0, 20, 2000)).unwrap();
    // Another lane wants credit, too: this one keeps that for one message, and waits for its share.
    lane.on_reclaim(FIRST);
    assert_eq!((lane.credit(), lane.signals.wanting), (1, true));
    lane.on_reclaim(FIRST);
    assert!(!lane.signals.wanting, "nobody came for it");
}

#[test]
fn how_far_a_large_message_reaches_is_said_also_while_it_is_under_way() {
    let len = 3 * CHUNK;
    let mut lane = attached(2, len as u64);
    send(&mut lane, &vec![0; len]);
    let mut batch = FrameBatch::new();
    assert!(lane.poll(FIRST, &mut batch, 1), "there is more of it");
    assert!(lane.on_reclaim(FIRST));
    let budget = batch.bytes() + 1;
    lane.poll(FIRST, &mut batch, budget);
    let mut frames = std::iter::from_fn(|| batch.pop().map(|frame| frame.payload));
    let want = frames.find_map(|payload| match LaneFrame::decode(payload).unwrap() {
        LaneFrame::Want(want) => Some(want),
        _ => None,
    });
    assert_eq!(want.unwrap().need_bytes, len as u64);
}

#[test]
fn what_permits_have_sent_asks_for_room_if_they_kept_too_little() {
    let mut lane = attached(3, 100);
    let permits = [lane.reserve(), lane.reserve(), lane.reserve()];
    // Twice, as the lane may have been busy before the first time.
    for _ in 0..2 {
        lane.on_reclaim(FIRST);
        polled(&mut lane, FIRST);
    }
    for permit in &permits[..2] {
        lane.unreserve(*permit);
        send(&mut lane, &vec![0; CHUNK - 100]);
    }
    let frames = polled(&mut lane, FIRST);
    let [LaneFrame::Data(..), LaneFrame::Want(want)] = &frames[..] else {
        panic!("{frames:?}")
    };
    assert!(want.wanting);
}
