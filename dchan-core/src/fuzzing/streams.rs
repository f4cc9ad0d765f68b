//! A stream of broadcasts between an honest origin and an honest follower, through a relay that sends anything.

use std::time::Duration;

use bytes::Bytes;

use super::{Input, check_error};
use crate::{
    Config, NodeId,
    tree::{Event, Exit, Plan, Rules, StreamLog, StreamState},
    wire::{Digest, LaneFrame, Part, Reference, StreamId},
};

const STREAM: StreamId = StreamId { origin: NodeId(0), number: 1 };

/// Feeds parts and references to a follower's log, and any reports of followers to a plan.
pub fn streams(data: &[u8]) {
    let mut input = Input::new(data);
    if input.flag() {
        reports(&mut input)
    } else {
        parts(&mut input)
    }
}

/// Whatever the relay does, a follower whose hash the origin accepts has the origin's bytes.
fn parts(input: &mut Input<'_>) {
    let [mut origin, mut follower] = [(); 2].map(|()| StreamLog::new(0, Digest::default()));
    while !input.is_empty() {
        let len = input.byte().into();
        match input.byte() % 5 {
            0 => origin.push(Part::new(STREAM, origin.head(), &[&[7], input.bytes(len)].concat())),
            1 => {
                let next = origin.parts_from(input.near(follower.head())).next();
                next.into_iter().for_each(|part| follower.push(part.clone()));
            }
            2 => {
                let forged = Part::new(STREAM, input.near(follower.head()), input.bytes(len));
                match Part::decode(if input.flag() {
                    input.bytes(len)
                } else {
                    forged.payload()
                }) {
                    Ok(part) => follower.push(part),
                    Err(error) => check_error(&error),
                }
            }
            3 => follower.trim(input.near(follower.head() / 2)),
            _ => refer(&mut follower, input.bytes(len)),
        }
        if origin.digest_at(follower.head()) == Some(follower.digest()) {
            let bodies = |log: &StreamLog, from| log.parts_from(from).map(Part::body).next();
            let mut parts = follower.parts_from(0);
            assert!(parts.all(|part| bodies(&origin, part.offset) == Some(part.body())));
        }
    }
}

fn refer(log: &mut StreamLog, frame: &[u8]) {
    match Reference::split(Bytes::copy_from_slice(frame)) {
        Ok((Some(Reference { offset, len, .. }), rest)) => {
            LaneFrame::decode(rest).expect("the headers of a frame");
            let body = log.read_shared(offset, len as usize);
            assert_eq!(body, log.read(offset, len as usize));
            assert!(body.is_none_or(|body| body.len() == len as usize));
        }
        Ok((None, _)) => {}
        Err(error) => check_error(&error),
    }
}

/// Whatever followers report, the parents of each lead to the origin.
fn reports(input: &mut Input<'_>) {
    let mut plan = Plan::new(STREAM.origin, Rules::of(&Config::default()));
    let (mut now, mut head) = (Duration::ZERO, 0);
    let nodes = || (1..=12).map(NodeId);
    nodes().for_each(|node| plan.add(node, head, now));
    while !input.is_empty() {
        let [node, other] = [(); 2].map(|()| NodeId(1 + u64::from(input.byte() % 12)));
        match input.byte() % 8 {
            0 if plan.confirmed(node).is_none() && plan.admits(node, now) => {
                plan.add(node, head, now)
            }
            1 | 2 => plan.on_joined(node, other.0 > 2),
            3 => plan.on_confirmed(node, input.near(head).min(head)),
            4 => plan.on_unreachable(node, plan.parent(node).unwrap_or(other), now),
            5 => plan.remove(node, if input.flag() { Exit::Altered } else { Exit::Lost }, now),
            6 => head += u64::from(input.byte()) << 12,
            _ => now += Duration::from_millis(input.byte().into()),
        }
        plan.set_may_miss(other, node < other);
        for event in plan.judge(StreamState { head, is_held_up: node < other, rate: 1 << 20 }, now)
        {
            if let Event::Evict(node, exit) = event {
                plan.remove(node, exit, now);
            }
        }
        plan.arrange(true, now);
        for node in nodes().filter(|node| plan.parent(*node).is_some()) {
            let ancestors = std::iter::successors(Some(node), |node| plan.parent(*node));
            assert_eq!(ancestors.take(14).last(), Some(STREAM.origin));
        }
    }
}

/// Inputs that reach each step.
pub fn stream_seeds() -> [Vec<u8>; 2] {
    let reference = [&[10, 1, 1, 0, 1, 5, 2][..], &[0; 28]].concat();
    let relayed = [0, 3, 0, 1, 2, 3, 2, 0, 4, 5, 0, 1, 0, 0, 1, 0, 35, 4];
    let forged = [0, 3, 0, 1, 0, 9, 1, 2, 0, 8, 0];
    let joins = (0..12).flat_map(|node| [node, 5, 1]);
    let faults = [0, 0, 6, 99, 0, 0, 3, 0, 4, 0, 4, 0, 0, 7, 200, 1, 0, 5, 1];
    let ticks = [0, 0, 7, 250].repeat(16);
    [
        [&relayed[..], &reference, &forged].concat(),
        [1].into_iter().chain(joins).chain(faults).chain(ticks).collect(),
    ]
}
