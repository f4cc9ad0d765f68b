//! Requests that are withdrawn.

use super::*;
use crate::lane::Destination;

fn request(lane: &mut Outbound, body: &[u8]) -> Arc<ReceiptCell> {
    let cell = Arc::new(ReceiptCell::with_delayed_ack());
    send_as(lane, body, Flags::default(), Some(cell.clone()));
    cell
}

/// What the next connection gets: the bodies of records, and whether they are withdrawn.
fn sent(lane: &mut Outbound, connection: ConnectionNumber) -> Vec<(Vec<u8>, bool)> {
    let records = polled(lane, connection).into_iter().flat_map(|frame| match frame {
        LaneFrame::Data(_, records) => records.collect(),
        _ => Vec::new(),
    });
    records
        .map(|record| (record.body.to_vec(), record.flags.is_withdrawn()))
        .collect()
}

#[test]
fn only_what_no_connection_has_had_is_withdrawn() {
    let mut lane = attached(9, 900);
    let handed = request(&mut lane, b"handed");
    assert_eq!(sent(&mut lane, FIRST), [(b"handed".to_vec(), false)]);
    let bodies: [&[u8]; 4] = [b"a", b"bb", b"", b"ccc"];
    let requests = bodies.map(|body| request(&mut lane, body));
    assert!(!lane.withdraw(&handed));
    assert!(lane.withdraw(&requests[1]) && lane.withdraw(&requests[3]));
    assert!(!lane.withdraw(&requests[1]), "once");
    assert!(!lane.withdraw(&Arc::new(ReceiptCell::with_delayed_ack())), "of another lane");
    let expected: Vec<_> = bodies
        .iter()
        .zip([false, true, false, true])
        .map(|(body, is)| (body.to_vec(), is))
        .collect();
    assert_eq!(sent(&mut lane, FIRST), expected);
    assert!(!lane.withdraw(&requests[0]));
    lane.on_credit(FIRST, &credit(5, 9, 900)).unwrap();
    assert_eq!(account(&lane), [5, 5, 0, 0, 0]);
    let outcomes = requests.map(|request| request.outcome());
    let (taken, none) = (Some(Outcome::Taken), Some(Outcome::NoReceiver));
    assert_eq!(outcomes, [taken, none, taken, none]);
}

#[test]
fn what_has_never_arrived_can_be_withdrawn_again() {
    let mut lane = attached(9, 900);
    let (first, second) = (request(&mut lane, b"first"), request(&mut lane, b"second"));
    assert_eq!(sent(&mut lane, FIRST).len(), 2);
    assert!(!lane.withdraw(&second));
    resume(&mut lane, SECOND, 0, credit(0, 9, 900)).unwrap();
    assert!(lane.withdraw(&second));
    assert_eq!(sent(&mut lane, SECOND), [(b"first".to_vec(), false), (b"second".to_vec(), true)]);
    drop(first);
}

#[test]
fn a_large_request_is_withdrawn_as_long_as_no_part_of_it_is_sent() {
    let mut lane = attached(9, MAX);
    let small = request(&mut lane, b"small");
    let large = request(&mut lane, &vec![7; 3 * CHUNK]);
    assert!(lane.withdraw(&large) && lane.withdraw(&small));
    let frames = polled(&mut lane, FIRST);
    let flags = frames.iter().filter_map(|frame| match frame {
        LaneFrame::Chunk(_, chunk) => Some(chunk.flags.is_withdrawn()),
        _ => None,
    });
    assert_eq!(flags.collect::<Vec<_>>(), [true; 3]);
    let large = request(&mut lane, &vec![7; 3 * CHUNK]);
    let mut batch = FrameBatch::new();
    lane.poll(FIRST, &mut batch, 1);
    assert_eq!(batch.len(), 1);
    assert!(!lane.withdraw(&large), "a part of it is under way");
}

#[test]
fn a_lane_that_ends_says_that_a_request_was_withdrawn() {
    let mut lane = attached(9, 900);
    let (first, only) = (request(&mut lane, b"first"), Destination::Only(lane.receiver));
    let mut meta = Meta { destination: only.clone(), ..Meta::default() };
    let write = |writer: &mut RecordWriter<'_>| {
        writer.write(b"second");
        Ok(())
    };
    lane.accept(Flags::default(), Some(&mut meta), MAX, write).unwrap();
    assert!(lane.withdraw(&first));
    let requeued = lane.abort();
    assert_eq!(bodies(&requeued), [b"first", &b"second"[..]]);
    let withdrawn = requeued.iter().map(|it| it.message.flags.is_withdrawn());
    assert_eq!(withdrawn.collect::<Vec<_>>(), [true, false]);
    assert_eq!(requeued[1].message.meta.destination, only, "it goes with the request");
}
