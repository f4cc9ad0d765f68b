//! Lets those who open the same thing share it, also if they open it at the same time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use crate::OpenError;

/// What is open, by its key. The registry keeps nothing open.
pub(super) struct Registry<K, V>(Mutex<BTreeMap<K, Entry<V>>>);

/// It is locked while its value is being opened.
type Entry<V> = Arc<tokio::sync::Mutex<Weak<V>>>;

impl<K, V> Default for Registry<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V> Registry<K, V> {
    /// Returns the value of a key. Awaits `open` only if there is none.
    pub(super) async fn get_or_open(
        &self,
        key: K,
        open: impl Future<Output = Result<V, OpenError>>,
    ) -> Result<Arc<V>, OpenError> {
        let entry = self.entry(key);
        let mut known = entry.lock().await;
        if let Some(value) = known.upgrade() {
            return Ok(value);
        }

        let value = Arc::new(open.await?);
        *known = Arc::downgrade(&value);
        Ok(value)
    }

    /// Returns the entry of a key. Before it adds one, it forgets those that are closed.
    fn entry(&self, key: K) -> Entry<V> {
        let mut entries = self.0.lock();
        if !entries.contains_key(&key) {
            entries.retain(|_, entry| match Arc::get_mut(entry) {
                Some(idle) => idle.get_mut().strong_count() > 0,
                // Another task is opening it.
                None => true,
            });
        }
        entries.entry(key).or_default().clone()
    }
}
