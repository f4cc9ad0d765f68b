use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;
use crate::{Frame, wire::CHUNK};

const MAX: u64 = 64 << 20;

fn put(buffer: &mut SendBuffer, body: &[u8]) -> Result<u64, EncodeFault> {
    buffer.append(Flags::default(), MAX, |writer| {
        writer.write(body);
        Ok(())
    })
}

fn header(frame: &UnsentFrame) -> DataHeader {
    DataHeader { frame_no: 0, first_seq: 0, count: frame.count, settled: 0 }
}

/// The bodies of all messages in the buffer, oldest first. The parts of a large message are separate.
fn bodies(buffer: &mut SendBuffer) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    while let Some(frame) = buffer.pop_front() {
        let sent_frame = frame.clone().into_sent(&header(&frame));
        if frame.chunk.is_some() {
            all.push(sent_frame.chunk_body().to_vec());
        } else {
            all.extend(sent_frame.records().map(|record| record.body.to_vec()));
        }
    }
    all
}

#[test]
fn messages_come_out_as_they_went_in() {
    let mut buffer = SendBuffer::default();
    let sent: Vec<Vec<u8>> = (0..500u32).map(|n| vec![n as u8; n as usize * 7 % 900]).collect();
    sent.iter()
        .for_each(|body| assert_eq!(put(&mut buffer, body), Ok(body.len() as u64)));
    assert_eq!(buffer.messages(), 500);
    assert_eq!(bodies(&mut buffer), sent);
    assert!(buffer.is_empty() && buffer.messages() == 0);
}

#[test]
fn an_error_leaves_no_trace() {
    for before in [&[][..], &[b"before".as_slice()][..]] {
        for written in [0, 10, CHUNK, CHUNK + 1, 3 * CHUNK] {
            let mut buffer = SendBuffer::default();
            before.iter().for_each(|body| assert!(put(&mut buffer, body).is_ok()));
            let failed = buffer.append(Flags::default(), MAX, |writer| {
                writer.write(&vec![7; written]);
                Err(EncodeError::Panicked)
            });
            assert_eq!(failed, Err(EncodeFault::Encode(EncodeError::Panicked)));
            put(&mut buffer, b"after").unwrap();
            let mut expected = before.iter().map(|body| body.to_vec()).collect::<Vec<_>>();
            expected.push(b"after".to_vec());
            assert_eq!(bodies(&mut buffer), expected, "{written} bytes written");
        }
    }
}

#[test]
fn a_panic_leaves_no_trace() {
    let mut buffer = SendBuffer::default();
    put(&mut buffer, b"before").unwrap();
    for written in [10, 2 * CHUNK] {
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            buffer.append(Flags::default(), MAX, |writer| {
                writer.write(&vec![7; written]);
                panic!("the user's Serialize")
            })
        }));
        assert!(panicked.is_err());
    }
    put(&mut buffer, b"after").unwrap();
    assert_eq!(buffer.messages(), 2);
    assert_eq!(bodies(&mut buffer), [b"before".to_vec(), b"after".to_vec()]);
}

#[test]
fn too_large_names_size_and_limit() {
    for (len, max) in [(11, 10), (CHUNK + 1, CHUNK), (3 * CHUNK, 2 * CHUNK), (CHUNK, 7)] {
        let mut buffer = SendBuffer::default();
        let encode = |writer: &mut RecordWriter<'_>| {
            // Written byte by byte, and in large pieces.
            writer.write(&vec![1; len - 5]);
            (0..5).for_each(|_| writer.write(&[2]));
            Ok(())
        };
        let fault = buffer.append(Flags::default(), max as u64, encode);
        let (len, max) = (len as u64, max as u64);
        assert_eq!(fault, Err(EncodeFault::TooLarge { len, max }));
        assert!(buffer.is_empty());
        assert_eq!(buffer.append(Flags::default(), len, encode), Ok(len));
    }
}

#[test]
fn what_is_above_a_chunk_goes_in_parts() {
    for (len, parts) in [(CHUNK, 0), (CHUNK + 1, 2), (2 * CHUNK, 2), (10 * CHUNK, 10)] {
        let body: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        let mut buffer = SendBuffer::default();
        put(&mut buffer, b"small").unwrap();
        // Written in pieces of another size than the parts.
        let written = buffer.append(Flags::TRACKED, MAX, |writer| {
            body.chunks(50_001).for_each(|piece| writer.write(piece));
            Ok(())
        });
        assert_eq!(written, Ok(len as u64));
        assert_eq!(buffer.messages(), 2);
        if parts > 0 {
            assert!(buffer.front().unwrap().chunk.is_none());
            buffer.pop_front();
            assert_eq!(buffer.large_message_bytes(), len as u64);
            check_parts(&mut buffer, parts, &body);
        } else {
            assert_eq!(bodies(&mut buffer), [b"small".to_vec(), body]);
        }
    }
}

fn check_parts(buffer: &mut SendBuffer, parts: usize, body: &[u8]) {
    let mut found = Vec::new();
    for at in 0..parts {
        let frame = buffer.pop_front().unwrap();
        let (first, last) = (at == 0, at + 1 == parts);
        let total = body.len() as u64;
        assert_eq!(frame.chunk, Some(ChunkHeader { first, last, flags: Flags::TRACKED, total }));
        assert_eq!(frame.count, u32::from(last));
        let sent_frame = frame.clone().into_sent(&header(&frame));
        assert!(sent_frame.payload.len() <= Frame::MAX);
        assert_eq!(sent_frame.chunk_body().len() as u64, sent_frame.bytes);
        found.extend_from_slice(&sent_frame.chunk_body());
    }
    assert!(buffer.is_empty() && found == body);
}

#[test]
fn no_frame_is_above_the_limit() {
    for small in [0, 1, 29, 100, CHUNK - 50, CHUNK - 30, CHUNK - 5, CHUNK - 1, CHUNK] {
        let mut buffer = SendBuffer::default();
        (0..4).for_each(|n| assert!(put(&mut buffer, &vec![1; [small, CHUNK][n % 2]]).is_ok()));
        while let Some(frame) = buffer.pop_front() {
            let sent_frame = frame.clone().into_sent(&header(&frame));
            assert!(sent_frame.payload.len() <= Frame::MAX, "{} bytes", sent_frame.payload.len());
        }
    }
}

#[test]
fn a_block_splits_between_messages() {
    for (messages, bytes, expected) in
        [(1, 100, 1), (2, 100, 2), (100, 9, 2), (100, 10, 3), (3, 100, 3), (0, 100, 0), (100, 2, 0)]
    {
        let mut buffer = SendBuffer::default();
        let sent = [&b"abc"[..], b"defg", b"hij", b"k"];
        sent.iter().for_each(|body| assert!(put(&mut buffer, body).is_ok()));
        let head = buffer.split_front(Volume::new(messages, bytes));
        assert_eq!(head.as_ref().map_or(0, |head| head.count), expected);
        assert_eq!(buffer.messages(), 4 - u64::from(expected));
        let mut found = Vec::new();
        if let Some(head) = head {
            let sent_frame = head.clone().into_sent(&header(&head));
            assert_eq!(
                sent_frame.records().map(|r| r.body.len() as u64).sum::<u64>(),
                sent_frame.bytes
            );
            found.extend(sent_frame.records().map(|record| record.body.to_vec()));
        }
        found.extend(bodies(&mut buffer).into_iter().take(4));
        assert_eq!(found, sent, "{messages} messages, {bytes} bytes");
    }
}

#[test]
fn what_was_stamped_can_go_back_and_be_stamped_again() {
    let mut buffer = SendBuffer::default();
    put(&mut buffer, b"one").unwrap();
    put(&mut buffer, b"two").unwrap();
    let frame = buffer.pop_front().unwrap();
    let sent_frame =
        frame.into_sent(&DataHeader { frame_no: 9, first_seq: 4, count: 2, settled: 3 });
    assert!(!sent_frame.ends_before(5) && sent_frame.ends_before(6));
    // A connection may still hold the frame.
    let held = sent_frame.payload.clone();
    buffer.push_front(sent_frame.into_unsent());
    put(&mut buffer, b"three").unwrap();
    assert_eq!(buffer.messages(), 3);
    assert_eq!(bodies(&mut buffer), [b"one".to_vec(), b"two".to_vec(), b"three".to_vec()]);
    assert_eq!(held[1], 9, "what a connection holds stays as it is");
}

#[test]
fn a_quiet_lane_gives_its_room_back() {
    let mut buffer = SendBuffer::default();
    assert!(!buffer.has_spare_memory());
    (0..100).for_each(|_| assert!(put(&mut buffer, &[1; 5_000]).is_ok()));
    let large = buffer.arena.capacity();
    buffer.release_memory();
    assert_eq!(buffer.arena.capacity(), large, "not while messages wait");
    bodies(&mut buffer);
    assert!(buffer.has_spare_memory());
    buffer.release_memory();
    assert_eq!(buffer.arena.capacity(), 0);
    put(&mut buffer, b"again").unwrap();
    assert!((1..=1024).contains(&buffer.arena.capacity()));
    assert_eq!(bodies(&mut buffer), [b"again".to_vec()]);
}

#[test]
fn buffers_are_used_again() {
    for (len, on_their_way) in
        [(20, 1), (1_000, 1), (1_000, 9), (30_000, 3), (CHUNK, 20), (3 * CHUNK, 9)]
    {
        let (mut buffer, mut retained) = (SendBuffer::default(), VecDeque::new());
        let mut made = [0; 2];
        for made in &mut made {
            for _ in 0..1_000 {
                put(&mut buffer, &vec![7; len]).unwrap();
                while let Some(frame) = buffer.pop_front() {
                    let header = header(&frame);
                    retained.push_back(frame.into_sent(&header));
                }
                while retained.len() > on_their_way {
                    let settled = retained.pop_front().unwrap();
                    let body = &settled.payload[HEADER + Chunk::FIELDS..];
                    assert!(body.iter().all(|byte| *byte == 7), "it was overwritten");
                    drop(settled);
                    buffer.reclaim_buffers();
                }
            }
            *made = buffer.arena.made;
        }
        assert_eq!(made[0], made[1], "{len} bytes, {on_their_way} on their way");
    }
}

#[test]
fn a_quiet_lane_gives_small_buffers_back_too() {
    let (mut buffer, mut retained) = (SendBuffer::default(), Vec::new());
    for _ in 0..100 {
        put(&mut buffer, &[1; 100]).unwrap();
        let frame = buffer.pop_front().unwrap();
        let header = header(&frame);
        retained.push(frame.into_sent(&header));
    }
    retained.clear();
    buffer.reclaim_buffers();
    assert!(buffer.arena.kept() > 3);
    assert!(buffer.has_spare_memory());
    buffer.release_memory();
    assert_eq!(buffer.arena.kept(), 0);
}

#[test]
fn no_more_buffers_are_kept_than_were_in_use() {
    let (mut buffer, mut retained) = (SendBuffer::default(), Vec::new());
    for _ in 0..1_000 {
        put(&mut buffer, &[1; CHUNK]).unwrap();
        let frame = buffer.pop_front().unwrap();
        let header = header(&frame);
        retained.push(frame.into_sent(&header));
    }
    retained.clear();
    buffer.reclaim_buffers();
    assert!(buffer.arena.kept() <= 64, "{}", buffer.arena.kept());
}
