//! Tests of message encoding and decoding, without a connection.

use std::sync::Arc;

use dchan_core::{Frame, FrameBatch, LaneId};
use prost::Message;

use super::*;
use crate::tonic_peer::{self, to_protobuf};

fn some_frames(rng: &mut fastrand::Rng) -> Vec<Frame> {
    let frame = |rng: &mut fastrand::Rng| Frame {
        lane: LaneId(rng.u64(..) >> rng.u32(..64)),
        payload: vec![rng.u8(..); [0, 1, 127, 128, 20_000][rng.usize(..5)]].into(),
        last: rng.bool(),
    };
    (0..rng.usize(..8)).map(|_| frame(rng)).collect()
}

/// A message of gRPC: the prefix, and then protobuf.
fn message(protobuf: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.put_u32(protobuf.len() as u32);
    bytes.extend(protobuf);
    bytes
}

fn batch_of(frames: &[Frame]) -> FrameBatch {
    let mut batch = FrameBatch::new();
    frames.iter().for_each(|frame| batch.push(frame.clone()));
    batch
}

/// Decodes bytes that arrive in pieces of these lengths.
fn decoded(bytes: &[u8], mut piece: impl FnMut() -> usize) -> Result<Vec<Frame>, String> {
    let (mut decoder, mut batch) = (Decoder::default(), FrameBatch::new());
    let mut rest = Bytes::copy_from_slice(bytes);
    while !rest.is_empty() {
        decoder.push(rest.split_to(piece().clamp(1, rest.len())));
        while decoder.next(&mut batch).map_err(|error| error.to_string())? {}
    }
    Ok(std::iter::from_fn(|| batch.pop()).collect())
}

#[test]
fn messages_are_those_of_prost() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..500 {
        let frames = some_frames(&mut rng);
        let mut batch = batch_of(&frames);
        let ours = encode(&mut batch).into_bytes();
        assert!(batch.is_empty());
        assert_eq!((ours[0], (&ours[1..5]).get_u32() as usize), (0, ours.len() - 5));
        assert_eq!(tonic_peer::Frames::decode(&ours[5..]).unwrap(), to_protobuf(&frames));
        let theirs = message(&to_protobuf(&frames).encode_to_vec());
        for bytes in [&ours[..], &theirs] {
            assert_eq!(decoded(bytes, || usize::MAX).unwrap(), frames);
            assert_eq!(decoded(bytes, || rng.usize(..5000)).unwrap(), frames);
        }
    }
}

#[test]
fn messages_are_those_of_the_published_protocol() {
    use protox::prost_reflect::{DescriptorPool, DynamicMessage};

    let files = protox::compile(["dchan.proto"], ["proto"]).unwrap();
    let pool = DescriptorPool::from_file_descriptor_set(files).unwrap();
    let link = pool
        .get_service_by_name("dchan.v1.Transport")
        .unwrap()
        .methods()
        .next()
        .unwrap();
    assert_eq!(
        crate::call::LINK_PATH,
        format!("/{}/{}", link.parent_service().full_name(), link.name())
    );
    assert!(link.is_client_streaming() && link.is_server_streaming());
    let mut rng = fastrand::Rng::with_seed(4);
    for _ in 0..100 {
        let frames = some_frames(&mut rng);
        let ours = encode(&mut batch_of(&frames)).into_bytes();
        for kind in [link.input(), link.output()] {
            let message = DynamicMessage::decode(kind, &ours[5..]).unwrap();
            assert_eq!(message.unknown_fields().count(), 0);
            assert_eq!(message.transcode_to::<tonic_peer::Frames>().unwrap(), to_protobuf(&frames));
        }
    }
}

#[test]
fn a_batch_becomes_messages_of_limited_size() {
    let large = Frame::new(LaneId(7), vec![1; Frame::MAX].into());
    let (empty, none) = (Frame::new(LaneId(0), Bytes::new()), Vec::new());
    for frames in [vec![large; 5], vec![empty; 2 * MAX_FRAMES + 1], none] {
        let (mut batch, mut wire) = (batch_of(&frames), Vec::new());
        loop {
            let message = encode(&mut batch).into_bytes();
            assert!(message.len() <= crate::http2::MAX_FRAME_SIZE as usize);
            wire.extend(message);
            if batch.is_empty() {
                break;
            }
        }
        assert_eq!(decoded(&wire, || 100_000).unwrap(), frames);
    }
}

#[test]
fn a_payload_is_copied_on_neither_side() {
    let payload = Bytes::from(vec![5; 50_000]);
    let message = encode(&mut batch_of(&[Frame::new(LaneId(3), payload.clone())]));
    let mut slices = [std::io::IoSlice::new(&[]); 3];
    assert_eq!(message.chunks_vectored(&mut slices), 2);
    assert_eq!(slices[1].as_ptr(), payload.as_ptr());
    let whole = { message }.into_bytes();
    let (mut decoder, mut batch) = (Decoder::default(), FrameBatch::new());
    decoder.push(whole.clone());
    assert!(decoder.next(&mut batch).unwrap());
    let end = batch.pop().unwrap().payload.as_ptr_range().end;
    assert_eq!(end, whole.as_ptr_range().end);
}

#[test]
fn a_message_in_small_pieces_takes_no_more_than_its_bytes() {
    for len in [1, 9000] {
        let (mut decoder, mut batch) = (Decoder::default(), FrameBatch::new());
        decoder.push(vec![0].into());
        decoder.push((MAX_MESSAGE_BYTES as u32).to_be_bytes().to_vec().into());
        // Each piece keeps alive what it was read into.
        let read: Arc<[u8]> = vec![0; len].into();
        for _ in 1..MAX_MESSAGE_BYTES / len {
            assert!(!decoder.next(&mut batch).unwrap());
            decoder.push(Bytes::from_owner(read.clone()));
        }
        // The decoder copies all pieces but the first one.
        assert_eq!(Arc::strong_count(&read), 2);
    }
}

#[test]
fn malformed_messages_are_errors() {
    let mut rng = fastrand::Rng::with_seed(2);
    for _ in 0..20_000 {
        let mut bytes = to_protobuf(&some_frames(&mut rng)).encode_to_vec();
        bytes.truncate(rng.usize(..=bytes.len().min(300)));
        for _ in 0..rng.usize(..3) {
            if !bytes.is_empty() {
                let at = rng.usize(..bytes.len());
                bytes[at] = rng.u8(..);
            }
        }
        let whole = message(&bytes);
        let (at_once, in_pieces) =
            (decoded(&whole, || usize::MAX), decoded(&whole, || rng.usize(..20)));
        assert_eq!(at_once, in_pieces);
    }
    let long = Frame::new(LaneId(1), vec![0; Frame::MAX + 1].into());
    let many = vec![Frame::new(LaneId(0), Bytes::new()); MAX_FRAMES + 1];
    let plain = |frames: &[Frame]| message(&to_protobuf(frames).encode_to_vec());
    let compressed = [1, 0, 0, 0, 0].to_vec();
    let enormous = [0, 255, 255, 255, 255].to_vec();
    for bad in [plain(&[long]), plain(&many), message(&[0xff]), compressed, enormous] {
        assert!(decoded(&bad, || usize::MAX).is_err());
    }
}

#[test]
fn unknown_fields_are_skipped() {
    // Field 9, a varint, in the frame and around it.
    const BYTES: [u8; 8] = [0x48, 1, 0x0a, 4, 0x08, 5, 0x48, 2];
    let frames = decoded(&message(&BYTES), || usize::MAX).unwrap();
    assert_eq!(frames, [Frame::new(LaneId(5), Bytes::new())]);
}
