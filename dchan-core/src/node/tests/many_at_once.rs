//! `recv_many` with messages that have arrived one by one.

use dchan_test_support::Wait;
use serde::Serialize;

use super::{jobs::soon, *};

async fn until(what: &str, condition: impl FnMut() -> bool) {
    let wait = Wait::at_most(Duration::from_secs(10)).every(Duration::from_millis(1));
    wait.until(what, condition).await;
}

/// Sends a message, and waits until it has arrived, so that it shares no frame with the next.
async fn send_alone<T: Serialize + Send + 'static>(
    sender: &Sender<T>,
    value: T,
    to: &Receiver<u64>,
) {
    let before = to.len();
    sender.send(value).await.unwrap();
    until("the message arrives", || to.len() == before + 1).await;
}

/// Opens a receiver on `a` at which 0 to 11 wait: in pairs from `b`, from `a`, and from `a` with another type.
async fn with_twelve(
    a: &Node,
    b: &Node,
    settles_on_next: bool,
) -> (Receiver<u64>, [Sender<u64>; 2]) {
    let mut opening = a.receiver::<u64>("n");
    if settles_on_next {
        opening = opening.settle_on_next();
    }
    let receiver = opening.await.unwrap();

    let remote = b.sender::<u64>("n").await.unwrap();
    let local = a.sender::<u64>("n").await.unwrap();
    let narrow = a.sender::<u32>("n").await.unwrap();
    for number in 0..12 {
        match number / 2 % 3 {
            0 => send_alone(&remote, number, &receiver).await,
            1 => send_alone(&local, number, &receiver).await,
            _ => send_alone(&narrow, number as u32, &receiver).await,
        }
    }
    (receiver, [remote, local])
}

async fn batch(receiver: &mut Receiver<u64>, limit: usize) -> Vec<u64> {
    let mut messages = Vec::new();
    let count = soon("a batch", receiver.recv_many(&mut messages, limit)).await.unwrap();
    assert_eq!(count, messages.len());
    messages
}

fn taken(senders: &[Sender<u64>]) -> u64 {
    senders.iter().map(|sender| sender.ledger().taken).sum()
}

#[tokio::test(start_paused = true)]
async fn all_that_wait_are_returned_up_to_the_limit() {
    for settles_on_next in [false, true] {
        let (_network, a, b) = two().await;
        let (mut receiver, senders) = with_twelve(&a, &b, settles_on_next).await;

        assert_eq!(batch(&mut receiver, 5).await, [0, 1, 2, 3, 4]);
        assert_eq!(receiver.len(), 7);
        assert!(!receiver.is_empty());
        assert_eq!(batch(&mut receiver, usize::MAX).await, [5, 6, 7, 8, 9, 10, 11]);
        assert!(receiver.is_empty());

        if settles_on_next {
            for sender in &senders {
                tokio::time::timeout(Duration::from_secs(1), sender.flush()).await.unwrap_err();
            }
            assert_eq!(taken(&senders), 5);
            receiver.try_recv().unwrap_err();
        }
        until("all are acknowledged", || taken(&senders) == 12).await;
    }
}

#[tokio::test(start_paused = true)]
async fn any_tail_of_a_batch_can_be_handed_back() {
    for kept in 0..=8 {
        let (_network, a, b) = two().await;
        let (mut first, senders) = with_twelve(&a, &b, true).await;
        assert_eq!(batch(&mut first, 3).await, [0, 1, 2]);
        let untaken = batch(&mut first, 8).await.split_off(kept);
        assert!(first.hand_back_with(untaken).await.is_empty());

        let mut second = b.receiver::<u64>("n").await.unwrap();
        let mut expected: Vec<_> = (3 + kept as u64..12).collect();
        until("the rest arrives", || second.len() == expected.len()).await;
        let mut rest = batch(&mut second, 100).await;

        // There is an order only among the messages of one node.
        rest.sort_by_key(|number| number % 6 < 2);
        expected.sort_by_key(|number| number % 6 < 2);
        assert_eq!(rest, expected);
        until("all are acknowledged", || taken(&senders) == 12).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_batch_is_taken_when_its_node_stops() {
    let (_network, a, b) = two().await;
    let (mut receiver, senders) = with_twelve(&a, &b, true).await;
    let all = batch(&mut receiver, 100).await;

    a.shutdown().await.unwrap();
    assert_eq!(receiver.hand_back_with(all.clone()).await, all);
    assert_eq!(taken(&senders), 12);
}

#[tokio::test(start_paused = true)]
async fn a_skipped_message_does_not_end_a_batch() {
    let (_network, a, b) = two().await;
    let mut receiver = a.receiver::<u64>("n").skip_unreadable().await.unwrap();
    let numbers = b.sender::<u64>("n").await.unwrap();
    let texts = b.sender::<&str>("n").await.unwrap();
    for number in 0..3 {
        send_alone(&numbers, number, &receiver).await;
        send_alone(&texts, "text", &receiver).await;
    }

    assert_eq!(batch(&mut receiver, 100).await, [0, 1, 2]);
    assert_eq!(soon("the flush", numbers.flush()).await.unwrap_err().dropped, 3);
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_message_that_has_ended_a_batch_goes_back_to_its_sender() {
    for settles_on_next in [false, true] {
        let (_network, a, b) = two().await;
        let (mut numbers, _senders) = with_twelve(&a, &b, settles_on_next).await;
        send_alone(&a.sender("n").await.unwrap(), "text", &numbers).await;
        assert_eq!(batch(&mut numbers, 100).await.len(), 12);
        drop(numbers);

        let mut texts = a.receiver::<String>("n").await.unwrap();
        assert_eq!(soon("the text", texts.recv()).await, Ok(Some("text".into())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_gets_all_jobs_that_wait() {
    // A worker with many slots removes several jobs from its inbox at once.
    for slots in [50, 500] {
        let (_network, a, b) = two().await;
        let mut worker = a.worker::<u64>("n").at_once(slots).await.unwrap();
        let senders = [a.sender::<u64>("n").await.unwrap(), b.sender("n").await.unwrap()];
        let inbox = a.inner().shared.inbox(&worker.id()).unwrap();
        for number in 0..45 {
            senders[number as usize % 2].send(number).await.unwrap();
            until("the job arrives", || inbox.queued().messages > number).await;
        }

        let mut jobs = Vec::new();
        assert_eq!(worker.recv_many(&mut jobs, 5).await, Ok(5));
        assert_eq!(worker.recv_many(&mut jobs, 100).await, Ok(40));
        assert!(jobs.iter().map(|job| **job).eq(0..45));
    }
}
