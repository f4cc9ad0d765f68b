//! When messages are sent: at once, or together.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::node::{tests::two, *};
use crate::{MemoryNetwork, Receiver, Sender, metrics::Traffic};

/// Two nodes, and a channel from the first to the second.
pub(super) struct Two {
    pub(super) network: MemoryNetwork,
    pub(super) a: Node,
    pub(super) b: Node,
    pub(super) sender: Sender<Vec<u8>>,
    pub(super) receiver: Receiver<Vec<u8>>,
}

impl Two {
    pub(super) async fn start() -> Self {
        let (network, a, b) = two().await;
        let receiver = b.receiver("n").await.unwrap();
        let sender = a.sender("n").await.unwrap();
        let mut two = Self { network, a, b, sender, receiver };
        // The lane is attached, and nothing is in flight.
        two.sender.send(vec![0]).await.unwrap();
        two.take(1).await;
        two.sender.flush().await.unwrap();
        two
    }

    pub(super) async fn take(&mut self, count: usize) {
        for _ in 0..count {
            self.receiver.recv().await.unwrap().unwrap();
        }
    }

    /// What the first node has sent to the second.
    fn there(&self) -> Traffic {
        self.a.metrics().peers[&self.b.id()].sent
    }

    /// What the second node has sent to the first.
    pub(super) fn back(&self) -> Traffic {
        self.b.metrics().peers[&self.a.id()].sent
    }

    pub(super) async fn stop(self) {
        self.sender.flush().await.unwrap();
        let ledger = self.sender.ledger();
        assert!(ledger.balances() && ledger.taken == ledger.accepted, "{ledger}");
        drop((self.sender, self.receiver));
        self.a.shutdown().await.unwrap();
        self.b.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_message_has_left_when_send_returns() {
    let mut two = Two::start().await;
    for round in 0..10 {
        let before = two.there().messages;
        two.sender.send(vec![round; 16]).await.unwrap();
        // No other task has run since.
        assert_eq!(two.there().messages, before + 1, "round {round}");
        two.take(1).await;
        two.sender.flush().await.unwrap();
    }
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_is_sent_in_a_row_leaves_together() {
    let mut two = Two::start().await;
    let before = two.there();
    for n in 0..100 {
        two.sender.send(vec![n; 16]).await.unwrap();
    }
    two.take(100).await;
    let after = two.there();
    assert_eq!(after.messages - before.messages, 100);
    // The first message by itself, the others in one frame, and some control messages.
    assert!(after.frames - before.frames <= 4, "{before:?} {after:?}");
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_need_not_wait_lets_its_messages_leave() {
    let mut two = Two::start().await;
    let before = two.there().messages;
    // Half of the receiver's capacity, so that the sender need not wait for credit.
    let count = 2048;
    for n in 0..count {
        two.sender.send(vec![0; 1024]).await.unwrap();
        let left = two.there().messages - before;
        // The sender yields after two full frames, and their messages are sent after two more at the latest.
        assert!(left + 384 > n, "{left} of {n} have left");
    }
    two.take(count as usize).await;
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lone_messages_on_many_lanes_leave_together() {
    let two = Two::start().await;
    let (mut senders, mut receivers) = (Vec::new(), Vec::new());
    for n in 0..200 {
        let name = format!("n{n}");
        receivers.push(two.b.receiver::<u32>(&name).await.unwrap());
        senders.push(two.a.sender::<u32>(&name).await.unwrap());
    }
    for round in 0..3 {
        for sender in &senders {
            sender.wait_for_receivers(1).await.unwrap();
            sender.flush().await.unwrap();
        }
        let before = two.there().messages;
        for sender in &senders {
            sender.send(round).await.unwrap();
        }
        if round > 0 {
            // The first message by itself. The peer has sent nothing since, so the others wait until this task yields,
            // but not for ever.
            assert_eq!(two.there().messages, before + 1 + 128);
        }
        for receiver in &mut receivers {
            assert_eq!(receiver.recv().await.unwrap(), Some(round));
        }
    }
    drop((senders, receivers));
    two.stop().await;
}

#[tokio::test]
async fn a_thread_without_a_runtime_sends_lone_messages_too() {
    let mut two = Two::start().await;
    for n in 0..10 {
        let sender = two.sender.clone();
        let sent = std::thread::spawn(move || sender.blocking_send(vec![n]));
        two.take(1).await;
        sent.join().unwrap().unwrap();
        two.sender.flush().await.unwrap();
    }
    two.stop().await;
}

#[tokio::test]
async fn who_sends_through_many_senders_lets_others_have_a_turn() {
    let two = Two::start().await;
    let (mut senders, mut receivers) = (Vec::new(), Vec::new());
    for n in 0..50 {
        let name = format!("n{n}");
        receivers.push(two.b.receiver::<Vec<u8>>(&name).await.unwrap());
        senders.push(two.a.sender::<Vec<u8>>(&name).await.unwrap());
    }
    // The lanes are attached, and have credit.
    for (sender, receiver) in senders.iter().zip(&mut receivers) {
        sender.send(Vec::new()).await.unwrap();
        receiver.recv().await.unwrap().unwrap();
    }
    let turns = Arc::new(AtomicUsize::new(0));
    let others = tokio::spawn({
        let turns = turns.clone();
        async move {
            loop {
                turns.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        }
    });
    // Each sender sends less than it may in a row, and has far more credit.
    for _ in 0..60 {
        for sender in &senders {
            sender.send(vec![0; 1024]).await.unwrap();
        }
    }
    let turns = turns.load(Ordering::Relaxed);
    assert!(turns > 0, "3 MiB were sent before anybody else had a turn");
    others.abort();
    for receiver in &mut receivers {
        for _ in 0..60 {
            receiver.recv().await.unwrap().unwrap();
        }
    }
    drop((senders, receivers));
    two.stop().await;
}

#[tokio::test]
async fn who_waits_for_credit_sleeps_however_much_others_send() {
    let mut two = Two::start().await;
    let mut receiver = two.b.receiver::<u32>("full").capacity(1).await.unwrap();
    let sender = two.a.sender::<u32>("full").await.unwrap();
    sender.send(1).await.unwrap();
    let polls = Arc::new(AtomicUsize::new(0));
    let waiting = tokio::spawn({
        let (polls, sender) = (polls.clone(), sender.clone());
        async move {
            let mut sending = std::pin::pin!(sender.send(2));
            std::future::poll_fn(|cx| {
                polls.fetch_add(1, Ordering::Relaxed);
                sending.as_mut().poll(cx)
            })
            .await
        }
    });
    for _ in 0..10 {
        // Two large messages use up the budget of this thread.
        two.sender.try_send(vec![0; 70 * 1024]).unwrap();
        two.sender.try_send(vec![0; 70 * 1024]).unwrap();
        tokio::task::yield_now().await;
    }
    two.take(20).await;
    let polls = polls.load(Ordering::Relaxed);
    assert!((1..5).contains(&polls), "{polls} times");
    for expected in [1, 2] {
        assert_eq!(receiver.recv().await.unwrap(), Some(expected));
    }
    waiting.await.unwrap().unwrap();
    drop((sender, receiver));
    two.stop().await;
}
