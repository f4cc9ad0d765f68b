//! Decoding the frames of a connection.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;

use super::check_error;
use crate::{
    Frame,
    codec::schema::{ReceivedType, decode_described},
    wire::{Control, LaneFrame},
};

/// A type with fields of all kinds.
#[derive(Deserialize)]
#[allow(dead_code)]
enum Value {
    Nothing,
    Some(Option<Box<Value>>),
    Pair(bool, f64),
    Named { text: String, number: i32, bytes: Vec<u8> },
    Many(Vec<Value>),
    Map(BTreeMap<u8, (char, Value)>),
}

/// Feeds any bytes as a frame of the control lane or of a data lane.
pub fn wire(data: &[u8]) {
    let Some((kind, payload)) = data.split_first() else {
        return;
    };
    let payload = Bytes::copy_from_slice(&payload[..payload.len().min(Frame::MAX)]);
    if kind & 1 == 0 { control(payload) } else { lane(payload) }
}

fn control(mut payload: Bytes) {
    loop {
        match Control::decode_next(&mut payload) {
            Ok(None) => return,
            Ok(Some(control)) => {
                let mut again: Bytes = control.encode(Vec::new()).into();
                assert_eq!(Control::decode_next(&mut again), Ok(Some(control)));
                assert!(again.is_empty());
            }
            Err(error) => return check_error(&error),
        }
    }
}

fn lane(payload: Bytes) {
    let frame = match LaneFrame::decode(payload.clone()) {
        Ok(frame) => frame,
        Err(error) => return check_error(&error),
    };
    if let LaneFrame::TypeSchema(schema) = &frame {
        let (update, message) = schema.update.split_at(schema.update.len() / 2);
        let received = ReceivedType::default();
        let _sound = received.announce(update);
        let _fits = received.decode::<Value>(message);
        let _fits = decode_described::<Value>(&schema.update);
    }
    if let Some(again) = frame.encode_plain() {
        let again = LaneFrame::decode(again).expect("what was encoded");
        assert_eq!(format!("{again:?}"), format!("{frame:?}"));
        return;
    }
    match frame {
        LaneFrame::Data(header, records) => match records.check(header.count) {
            Ok(bytes) => {
                let records: Vec<_> = records.collect();
                assert_eq!(records.len(), header.count as usize);
                let sum: usize = records.iter().map(|record| record.body.len()).sum();
                assert_eq!(sum as u64, bytes);
            }
            Err(error) => check_error(&error),
        },
        LaneFrame::Chunk(_, chunk) => assert!(chunk.body.len() < payload.len()),
        other => panic!("{other:?} has no plain form"),
    }
}
