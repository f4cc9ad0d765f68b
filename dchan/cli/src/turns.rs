//! Lets tasks take one step in a fixed order, although the runtime starts them in any order.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The turns that have not been dropped, by their position. Each is notified once it is the first.
#[derive(Clone, Default)]
pub(crate) struct Turns(Arc<Mutex<BTreeMap<u64, Arc<Notify>>>>);

/// A place in the order. Dropping it ends the turn, or gives it up.
pub(crate) struct Turn {
    turns: Turns,
    position: u64,
    is_first: Arc<Notify>,
}

impl Turns {
    pub(crate) fn next(&self) -> Turn {
        let mut open = self.0.lock();
        let is_first = Arc::new(Notify::new());
        if open.is_empty() {
            is_first.notify_one();
        }

        let position = open.last_key_value().map_or(0, |(last, _)| last + 1);
        open.insert(position, is_first.clone());
        Turn { turns: self.clone(), position, is_first }
    }
}

impl Turn {
    /// Waits until all earlier turns are dropped. Once this has completed, it must not be called again.
    pub(crate) async fn wait(&self) {
        self.is_first.notified().await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut open = self.turns.0.lock();
        open.remove(&self.position);
        if let Some((_, first)) = open.first_key_value() {
            first.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_turn_that_is_given_up_lets_no_later_one_overtake() {
        let turns = Turns::default();
        let [first, second, third] = [turns.next(), turns.next(), turns.next()];
        assert!(first.wait().now_or_never().is_some());

        drop(second);
        assert!(third.wait().now_or_never().is_none());

        drop(first);
        assert!(third.wait().now_or_never().is_some());
    }
}
