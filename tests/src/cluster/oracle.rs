//! Compares the messages that receivers actually returned with the outcomes that senders report.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use dchan_core::{Delivery, Ledger, Node, Receiver, RecvError, SendError, Sender};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::until;

/// A test message: the id of its sender handle, its sequence number for that handle, and padding.
pub type Message = (u32, u64, Bytes);

/// Creates a message with `len` bytes of padding.
pub fn message(handle: u32, number: u64, len: usize) -> Message {
    (handle, number, Bytes::from(vec![number as u8; len]))
}

/// A message as `recv` returned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The sender handle.
    pub handle: u32,
    /// The sequence number for that handle.
    pub number: u64,
    /// Whether the delivery was marked as rerouted.
    pub rerouted: bool,
    /// Whether the delivery was marked as redelivered.
    pub redelivered: bool,
}

impl Entry {
    /// Creates the entry for a delivery.
    pub fn of(delivery: &Delivery<Message>) -> Self {
        let Delivery { value: (handle, number, padding), rerouted, redelivered, .. } = delivery;
        let mut ends = padding.first().into_iter().chain(padding.last());
        assert!(ends.all(|byte| *byte == *number as u8), "the padding is as it was");
        let (rerouted, redelivered) = (*rerouted, *redelivered);
        Self { handle: *handle, number: *number, rerouted, redelivered }
    }
}

/// The messages that one receiver returned, in order.
pub type Log = Arc<Mutex<Vec<Entry>>>;

/// Records which messages were accepted and which were received.
#[derive(Debug, Default)]
pub struct Oracle {
    logs: Mutex<Vec<Log>>,
    accepted: Arc<Mutex<HashMap<u32, u64>>>,
    orphans: Mutex<HashSet<u32>>,
}

impl Oracle {
    /// Creates an empty oracle.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a log for another receiver.
    pub fn log(&self) -> Log {
        let log = Log::default();
        self.logs.lock().push(log.clone());
        log
    }

    /// Receives in a background task until the receiver is closed or its node has stopped. Aborting the task drops the
    /// receiver.
    pub fn receive(&self, mut receiver: Receiver<Message>) -> JoinHandle<Receiver<Message>> {
        let log = self.log();
        tokio::spawn(async move {
            loop {
                match receiver.recv_delivery().await {
                    Ok(Some(delivery)) => log.lock().push(Entry::of(&delivery)),
                    Ok(None) | Err(RecvError::NodeStopped) => return receiver,
                    Err(error) => panic!("a receiver got {error}"),
                }
            }
        })
    }

    /// Receives exactly `count` messages.
    pub async fn take(&self, receiver: &mut Receiver<Message>, count: u64) -> Log {
        let log = self.log();
        for _ in 0..count {
            let delivery = receiver.recv_delivery().await.expect("a message");
            log.lock().push(Entry::of(&delivery.expect("a message")));
        }
        log
    }

    /// Sends the messages with these numbers in the background. Each must be accepted.
    pub fn send(
        &self,
        sender: &Sender<Message>,
        handle: u32,
        numbers: Range<u64>,
        len: impl Fn(u64) -> usize + Send + 'static,
    ) -> JoinHandle<()> {
        let sending = self.send_until_refused(sender, handle, numbers, len);
        tokio::spawn(async { sending.await.expect("each is accepted") })
    }

    /// Sends the messages with these numbers, and stops at the first one that is not accepted.
    pub fn send_until_refused(
        &self,
        sender: &Sender<Message>,
        handle: u32,
        numbers: Range<u64>,
        len: impl Fn(u64) -> usize + Send + 'static,
    ) -> impl Future<Output = Result<(), SendError<Message>>> + Send + 'static {
        let (sender, accepted) = (sender.clone(), self.accepted.clone());
        async move {
            for number in numbers {
                sender.send(message(handle, number, len(number))).await?;
                accepted.lock().insert(handle, number + 1);
            }
            Ok(())
        }
    }

    /// Records a message that was sent without the oracle.
    pub fn note_accepted(&self, handle: u32, number: u64) {
        self.accepted.lock().insert(handle, number + 1);
    }

    /// Returns the number of accepted messages.
    pub fn accepted(&self) -> u64 {
        self.accepted.lock().values().sum()
    }

    /// Returns the number of received messages.
    pub fn received(&self) -> u64 {
        self.logs.lock().iter().map(|log| log.lock().len() as u64).sum()
    }

    /// Returns the received messages, grouped by receiver.
    pub fn logs(&self) -> Vec<Vec<Entry>> {
        self.logs.lock().iter().map(|log| log.lock().clone()).collect()
    }

    /// Waits until every message is received and counted as taken. Checks that none is lost, duplicated, reordered,
    /// unknown or dropped.
    pub async fn settle(&self, node: &Node, namespace: &str) {
        self.settle_all(&[node], namespace).await;
    }

    /// Like `settle`, for messages from several nodes.
    pub async fn settle_all(&self, nodes: &[&Node], namespace: &str) {
        let ledgers = || nodes.iter().map(|node| node.ledger(namespace)).collect::<Vec<_>>();
        // What has gone astray is never received: the ledgers below tell of it.
        let astray = |ledger: &Ledger| ledger.unknown + ledger.dropped.total();
        let is_in =
            || self.received() + ledgers().iter().map(astray).sum::<u64>() >= self.accepted();
        until("all is in", is_in).await;
        until("all is settled", || ledgers().iter().all(|ledger| ledger.in_flight == 0)).await;
        let ledgers = ledgers();
        let accepted: u64 = ledgers.iter().map(|ledger| ledger.accepted).sum();
        assert_eq!(ledgers.iter().map(astray).sum::<u64>(), 0, "{ledgers:?}");
        assert_eq!(accepted, self.accepted(), "{ledgers:?}");
        assert_eq!(self.received(), self.accepted(), "{ledgers:?}");
        self.check(&ledgers).await;
    }

    /// Records that the process of this handle is gone, along with its ledger. Its messages are then checked only for
    /// duplicates and order.
    pub fn note_orphan(&self, handle: u32) {
        self.orphans.lock().insert(handle);
    }

    /// Checks the invariants that hold whenever no sender is active: senders and receivers agree, no message is
    /// duplicated, and messages from one handle to one receiver are in order. `ledgers` must include every node that
    /// has sent.
    pub async fn check(&self, ledgers: &[Ledger]) {
        for ledger in ledgers {
            assert!(ledger.balances(), "{ledger}");
        }
        // A sender may know that a message was taken before the one who took it has written it down.
        let written = format!("all that counts as taken was received: {ledgers:?}");
        until(&written, || self.judge(ledgers).lost() == 0).await;
        self.judge(ledgers).check();
    }

    /// Compares the received messages with the senders' ledgers. No sender may be active. `ledgers` must include every
    /// node that has sent and is still running.
    pub fn judge(&self, ledgers: &[Ledger]) -> Verdict {
        let mut verdict = Verdict::default();
        for ledger in ledgers {
            verdict.sent += *ledger;
        }
        let (accepted, orphans) = (self.accepted.lock().clone(), self.orphans.lock().clone());
        let mut seen = HashSet::new();
        for log in &self.logs() {
            let mut last: HashMap<u32, u64> = HashMap::new();
            for entry in log {
                let Entry { handle, number, rerouted, redelivered } = *entry;
                // The last one may have come before its sender noted it.
                if number > accepted.get(&handle).copied().unwrap_or_default() {
                    verdict.strangers.push(entry.clone());
                }
                let new = seen.insert((handle, number));
                if !new && !redelivered {
                    verdict.repeated.push(entry.clone());
                }
                verdict.received += u64::from(new && !orphans.contains(&handle));
                if rerouted || redelivered {
                    continue;
                }
                let before = last.insert(handle, number);
                if before.is_some_and(|before| before > number) {
                    verdict.reordered.push(entry.clone());
                }
            }
        }
        verdict
    }
}

/// The result of comparing the received messages with the senders' ledgers.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The sum of the senders' ledgers.
    pub sent: Ledger,
    /// The number of distinct messages received from those senders.
    pub received: u64,
    /// Messages that were received but never accepted.
    pub strangers: Vec<Entry>,
    /// Duplicates that no delivery flag explains.
    pub repeated: Vec<Entry>,
    /// Out-of-order messages that no delivery flag explains.
    pub reordered: Vec<Entry>,
}

impl Verdict {
    /// Returns the number of messages that count as taken but were not received.
    pub fn lost(&self) -> u64 {
        self.sent.taken.saturating_sub(self.received)
    }

    /// Checks that the two sides agree.
    pub fn check(&self) {
        let Self { sent, received, .. } = self;
        let wrong = [&self.strangers, &self.repeated, &self.reordered];
        assert!(wrong.iter().all(|entries| entries.is_empty()), "{self:?}");
        assert_eq!(self.lost(), 0, "{sent}, but {received} were received");
        let most = sent.taken + sent.unknown + sent.in_flight;
        assert!(*received <= most, "{sent}, but {received} were received");
    }
}
