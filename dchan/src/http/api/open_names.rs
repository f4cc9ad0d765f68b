//! Keeps names open between requests, because opening one takes a Raft entry.

use std::{collections::HashMap, sync::Arc, time::Duration};

use dchan_core::Namespace;
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::Instant};

use super::Problem;

/// How many names may be open at a time.
const MAX_NAMES: usize = 64;
/// How long a name stays open after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A bounded set of open names, each with the handle `H` that its requests share.
#[derive(Debug)]
pub(super) struct OpenNames<H> {
    entries: Mutex<HashMap<Namespace, Arc<Entry<H>>>>,
}

#[derive(Debug)]
struct Entry<H> {
    /// Empty until a request has opened the name.
    handle: OnceCell<H>,
    last_used: Mutex<Instant>,
}

/// Keeps a name open while a request uses it.
#[derive(Debug)]
pub(super) struct NameInUse<H>(Arc<Entry<H>>);

impl<H: Clone> OpenNames<H> {
    pub(super) fn new() -> Self {
        Self { entries: Mutex::default() }
    }

    /// Returns the handle of a name, and awaits `opening` if it has none yet. Concurrent requests share one opening. If
    /// that fails or is cancelled, the next of them tries its own.
    pub(super) async fn open(
        &self,
        name: &Namespace,
        opening: impl Future<Output = Result<H, Problem>>,
    ) -> Result<(H, NameInUse<H>), Problem> {
        let in_use = self.reserve(name)?;
        let handle = in_use.0.handle.get_or_try_init(|| opening).await?.clone();
        Ok((handle, in_use))
    }

    fn reserve(&self, name: &Namespace) -> Result<NameInUse<H>, Problem> {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(name) {
            return Ok(NameInUse(entry.clone()));
        }

        entries.retain(|_, entry| is_needed(entry));
        if entries.len() >= MAX_NAMES {
            return Err(Problem::unavailable(format!(
                "this node has {MAX_NAMES} names open for subjects, and closes one when it has been idle for \
                 {IDLE_TIMEOUT:?}: put rooms and users into the subject, and not into the name"
            )));
        }

        let entry = Entry { handle: OnceCell::new(), last_used: Mutex::new(Instant::now()) };
        let entry = Arc::new(entry);
        entries.insert(name.clone(), entry.clone());
        Ok(NameInUse(entry))
    }

    /// Closes the names that have been idle for [`IDLE_TIMEOUT`].
    pub(super) fn close_idle(&self) {
        self.entries.lock().retain(|_, entry| is_needed(entry));
    }
}

impl<H> Drop for NameInUse<H> {
    fn drop(&mut self) {
        *self.0.last_used.lock() = Instant::now();
    }
}

/// Whether a request uses the name, or it is open and was used lately. The caller holds the lock of the entries, so no
/// request can begin to use it meanwhile.
fn is_needed<H>(entry: &Arc<Entry<H>>) -> bool {
    let is_in_use = Arc::strong_count(entry) > 1;
    is_in_use || (entry.handle.initialized() && entry.last_used.lock().elapsed() < IDLE_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::advance;

    use super::*;

    /// Returns the handle of the name with this number, which is `handle` unless the name is open already.
    async fn open(
        names: &OpenNames<u8>,
        number: usize,
        handle: u8,
    ) -> Result<(u8, NameInUse<u8>), Problem> {
        names.open(&name(number), ready(Ok(handle))).await
    }

    fn name(number: usize) -> Namespace {
        Namespace::new(&number.to_string()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_stays_open_until_a_minute_after_its_last_use() {
        let names = OpenNames::new();
        let listener = open(&names, 0, 1).await.unwrap();
        advance(10 * IDLE_TIMEOUT).await;
        names.close_idle();
        drop(listener);

        advance(IDLE_TIMEOUT - Duration::from_secs(1)).await;
        names.close_idle();
        assert_eq!(open(&names, 0, 2).await.unwrap().0, 1);

        advance(IDLE_TIMEOUT).await;
        names.close_idle();
        assert_eq!(open(&names, 0, 3).await.unwrap().0, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn only_names_that_were_opened_count_against_the_limit() {
        let names = OpenNames::new();
        for number in 0..MAX_NAMES {
            let failing = ready(Err(Problem::unavailable("no quorum")));
            names.open(&name(1000 + number), failing).await.unwrap_err();
            open(&names, number, 1).await.unwrap();
        }

        open(&names, MAX_NAMES, 1).await.unwrap_err();
        open(&names, 0, 1).await.unwrap();

        advance(IDLE_TIMEOUT).await;
        open(&names, MAX_NAMES, 1).await.unwrap();
    }
}
