//! Both ends of one lane, to measure the cost of a message.

use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};

use super::lanes::{Nobody, namespace, receiver};
use crate::{
    FrameBatch, LaneId, NodeId, codec,
    id::ConnectionNumber,
    inbox::{Body, Core, InPlace, Inbox, Next, Source},
    lane::{AccountId, Outbound, Volume},
    wire::{Attach, Control, Credit, Flags, LaneFrame, Records, Resumed},
};

/// The only connection.
const CONNECTION: ConnectionNumber = ConnectionNumber(1);

/// The size of the largest message.
const LARGEST: u64 = 1 << 20;

/// Both ends of one lane, without tasks or a network between them. Messages must fit into one chunk.
#[derive(Debug)]
pub struct Pair {
    sender: Outbound,
    inbox: Arc<Inbox>,
    in_place: InPlace,
    account: AccountId,
    frames: FrameBatch,
    /// The messages that the receiver is processing.
    present: Records,
    consumed: Volume,
    /// The bytes of frames that were discarded.
    lost: u64,
}

impl Pair {
    /// Creates an attached lane to a receiver with this capacity.
    ///
    /// # Panics
    ///
    /// Panics if the capacity is 0.
    pub fn new(messages: u64, bytes: u64) -> Self {
        let capacity = Volume::new(messages, bytes);
        let inbox = Inbox::new(receiver(), namespace(), capacity, LARGEST, false, Arc::default());
        let upstream = Arc::new(Nobody);
        let source = Source::Remote { node: NodeId(2), lane: LaneId::FIRST, upstream };
        let attach = Attach {
            namespace: namespace(),
            receiver: receiver(),
            fresh: true,
            settled: 0,
            wanting: true,
        };
        let account =
            inbox.with(|core| core.open(source, CONNECTION, &attach)).expect("it is open");
        let mut sender = Outbound::new(LaneId::FIRST, namespace(), receiver());
        let mut frames = FrameBatch::new();
        sender.poll(CONNECTION, &mut frames, usize::MAX);
        frames.pop().expect("it introduces itself");
        let (present, consumed) = Default::default();
        let in_place = InPlace::default();
        let mut pair =
            Self { sender, inbox, in_place, account, frames, present, consumed, lost: 0 };
        let resumed = Resumed { next_frame: 0, largest: LARGEST, credit: pair.granted() };
        pair.sender.on_resumed(CONNECTION, &resumed).expect("an honest answer");
        assert!(pair.sender.credit() > 0);
        pair
    }

    /// Accepts a message. Returns false if there is no credit.
    ///
    /// # Panics
    ///
    /// Panics if the message cannot be encoded.
    #[inline]
    pub fn send<T: Serialize>(&mut self, value: &T) -> bool {
        if self.sender.credit() == 0 {
            return false;
        }
        let accepted = self
            .sender
            .accept(Flags::default(), None, LARGEST, |writer| codec::encode(value, writer));
        accepted.expect("a message that can be encoded");
        true
    }

    /// Sends all accepted messages, discards the frames, and settles them as if they had been taken. Returns the number
    /// of messages.
    ///
    /// # Panics
    ///
    /// Panics if the lane rejects that.
    pub fn deliver_nowhere(&mut self) -> u64 {
        let before = self.sender.sent();
        self.sender.poll(CONNECTION, &mut self.frames, usize::MAX);
        while let Some(frame) = self.frames.pop() {
            self.lost += frame.payload.len() as u64;
        }
        let mut credit = self.granted();
        let sent = self.sender.sent();
        credit.settled = sent;
        credit.limit_messages += sent;
        credit.limit_bytes += self.lost;
        self.sender.on_credit(CONNECTION, &credit).expect("an honest answer");
        sent - before
    }

    /// Delivers all accepted messages to the receiver. Returns their number.
    ///
    /// # Panics
    ///
    /// Panics if the receiver rejects a frame.
    pub fn deliver(&mut self) -> u64 {
        let before = self.sender.sent();
        self.sender.poll(CONNECTION, &mut self.frames, usize::MAX);
        while let Some(frame) = self.frames.pop() {
            let LaneFrame::Data(header, records) = LaneFrame::decode(frame.payload).expect("ours")
            else {
                continue;
            };
            let put = |core: &mut Core| {
                core.on_data(self.account, CONNECTION, &header, records, &self.in_place)
            };
            self.inbox.with(put).expect("an honest frame");
        }
        self.sender.sent() - before
    }

    /// Returns the next delivered message. At the end, acknowledges all of them.
    ///
    /// # Panics
    ///
    /// Panics if the message is not a `T`.
    #[inline]
    pub fn recv<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            if let Some(record) = self.present.next() {
                assert!(
                    self.inbox.begin_delivery(self.consumed.messages + 1),
                    "nobody hands it back"
                );
                self.consumed += Volume::new(1, record.body.len() as u64);
                self.inbox.advance(self.consumed);
                return Some(codec::decode(&record.body).expect("what was encoded"));
            }
            self.consumed = Volume::default();
            let Next::Batch(batch) = self.inbox.next(None) else {
                let credit = self.granted();
                self.sender.on_credit(CONNECTION, &credit).expect("an honest answer");
                return None;
            };
            let Body::Records(records) = batch.body else {
                unreachable!("no large ones")
            };
            self.present = records;
        }
    }

    /// Whether all accepted messages are settled.
    pub fn is_settled(&self) -> bool {
        self.sender.unsettled() == 0 && self.sender.ledger().balances()
    }

    fn granted(&self) -> Credit {
        match self.inbox.with(|core| core.due(self.account, LaneId::FIRST, CONNECTION)).pop() {
            Some(Control::Credit(credit)) => credit,
            other => panic!("expected credit, found {other:?}"),
        }
    }
}

/// Appends the encoding of a value to the buffer, as a lane does.
///
/// # Panics
///
/// Panics if the value cannot be encoded.
pub fn encode<T: Serialize>(value: &T, buffer: Vec<u8>) -> Vec<u8> {
    codec::encode(value, buffer).expect("a value that can be encoded")
}
