//! Messages that use channels while they are encoded, when their lane is locked.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, Serializer};

use crate::node::tests::{takes_no_lock_twice, two};
use crate::{OwnedPermit, PermitError, SendError, SendTimeoutError, Sender, TrySendError};

#[derive(Deserialize)]
struct Meddler(u8, #[serde(skip)] Option<Arc<Means>>);

/// The channels that the message uses.
struct Means {
    sender: Sender<Meddler>,
    permits: Mutex<Vec<OwnedPermit<Meddler>>>,
}

fn plain(number: u8) -> Meddler {
    Meddler(number, None)
}

impl Serialize for Meddler {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Some(Means { sender, permits }) = self.1.as_deref() {
            let never = |error| matches!(error, TrySendError::Never(SendError::Encode { .. }));
            assert!(sender.clone().try_send(plain(9)).is_err_and(never));
            assert!(matches!(sender.reserve().now_or_never(), Some(Err(PermitError::Encoding))));
            let sent = sender.send_timeout(plain(9), Duration::ZERO).now_or_never().unwrap();
            assert!(matches!(sent, Err(SendTimeoutError::Never(SendError::Encode { .. }))));
            let mut permits = permits.lock();
            drop(permits.pop());
            assert!(permits.pop().is_none_or(|permit| permit.send(plain(9)).is_err_and(never)));
        }
        (self.0,).serialize(serializer)
    }
}

async fn a_message_meddles() {
    let (_network, a, b) = two().await;
    // A receiver in another process, then one in the sender's.
    for at in [&b, &a] {
        let mut receiver = at.receiver::<Meddler>("n").capacity(3).await.unwrap();
        let sender = a.sender::<Meddler>("n").await.unwrap();
        let permits = [sender.clone().reserve_owned().await, sender.clone().reserve_owned().await];
        let permits = Mutex::new(permits.map(Result::unwrap).into());
        let means = Arc::new(Means { sender: sender.clone(), permits });
        sender.send(Meddler(0, Some(means))).await.unwrap();
        // All reserved room is released.
        let rest = async {
            for number in 1..3 {
                sender.send(plain(number)).await.unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(5), rest).await.expect("there is room");
        for number in 0..3 {
            assert_eq!(receiver.recv().await.unwrap().unwrap().0, number);
        }
        drop(receiver);
        sender.flush().await.unwrap();
        let ledger = sender.ledger();
        assert!(ledger.balances() && ledger.taken == ledger.accepted, "{ledger}");
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[test]
fn a_message_may_meddle_with_its_channel_while_it_is_encoded() {
    takes_no_lock_twice(a_message_meddles);
}

#[test]
fn a_tap_lets_no_message_send_while_it_is_encoded() {
    takes_no_lock_twice(|| async {
        let (_network, a, b) = two().await;
        let mut receiver = b.receiver::<Meddler>("n").await.unwrap();
        let _tap = b.tap::<Meddler>("n").await.unwrap();
        let sender = a.sender::<Meddler>("n").await.unwrap();
        super::taps::tapped(&sender, 1).await;

        let means = Arc::new(Means { sender: sender.clone(), permits: Mutex::default() });
        sender.send(Meddler(0, Some(means))).await.unwrap();
        assert_eq!(receiver.recv().await.unwrap().unwrap().0, 0);
    });
}
