//! Checks the tokio runtime of a node, and stops the node when the runtime ends.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{runtime::Handle, time::sleep};
use tracing::error;

use super::{Inner, StartError};
use crate::timers::RuntimeWatch;

/// Checks that this runs on a tokio runtime, and that the runtime has a timer.
///
/// tokio has no query for its timer, so this catches the panic of a missing one. Its message is still printed.
pub(super) fn check_runtime() -> Result<(), StartError> {
    if Handle::try_current().is_err() {
        let missing = "it is not there: call this in async code that tokio runs";
        return Err(StartError::Runtime { missing });
    }

    let has_timer = catch_unwind(AssertUnwindSafe(|| drop(sleep(Duration::ZERO)))).is_ok();
    if !has_timer {
        let missing = "it has no timer: build it with `enable_all`";
        return Err(StartError::Runtime { missing });
    }
    Ok(())
}

/// Stops a node when its runtime is dropped. All of the node's tasks are gone at that point, so senders and receivers
/// on other runtimes must be notified.
struct StopWithRuntime {
    inner: Weak<Inner>,
    /// Watches the runtime for as long as the node runs.
    _watch: RuntimeWatch,
}

impl Drop for StopWithRuntime {
    fn drop(&mut self) {
        let Some(inner) = self.inner.upgrade() else {
            return;
        };

        // A panic of the task is reported by the node's health instead.
        if !inner.shared.stopping.is_cancelled() && !std::thread::panicking() {
            let me = &inner.shared.me;
            error!(node = %me.id, "the node has stopped because its tokio runtime has ended: start it on a runtime that lives longer");
            inner.abort();
        }
    }
}

impl Inner {
    /// Runs a task that only ends when the node stops, and stops the node if the runtime drops the task earlier. Also
    /// ensures that the runtime keeps serving sockets and timers while some of its threads are blocked.
    pub(super) async fn while_runtime_lives(self: Arc<Self>, task: impl Future<Output = ()>) {
        let inner = Arc::downgrade(&self);
        let watch = RuntimeWatch::start(self.shared.span.clone(), move || drive_writers(&inner));

        // A runtime that ends drops its tasks, and this guard with them.
        let _guard = StopWithRuntime { inner: Arc::downgrade(&self), _watch: watch };
        drop(self);
        task.await;
    }
}

/// Sends what waits in the outboxes of all connections. It is called from another thread while a thread of the runtime
/// is blocked, because the writer of a connection may be stuck on the blocked thread.
fn drive_writers(inner: &Weak<Inner>) {
    let Some(inner) = inner.upgrade() else {
        return;
    };

    inner.calls.send_bundles();
    for peer in &inner.peers.all() {
        if let Some(outbox) = peer.outbox() {
            outbox.send_waiting();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::{
        MemoryNetwork, Node, PermitError, ReceiptError, RecvError, SendError, Sender,
        StaticMembership, node::tests::node,
    };

    const SOON: Duration = Duration::from_secs(10);

    fn runtime() -> Runtime {
        Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
    }

    async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
        let done = tokio::time::timeout(SOON, future).await;
        done.unwrap_or_else(|_| panic!("{what} waits for ever"))
    }

    #[test]
    fn a_node_whose_runtime_has_ended_has_stopped() {
        let (its_own, others) = (runtime(), runtime());
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let a: Node = its_own.block_on(node(&network, &list, "a:1"));
        let b: Node = others.block_on(node(&network, &list, "b:1"));
        let (sender, mut receiver, mut tracked) = others.block_on(async {
            let there = b.receiver::<u8>("n").await.unwrap();
            let here = a.receiver::<u8>("other").await.unwrap();
            let sender = a.sender::<u8>("n").await.unwrap();
            // The message is never taken.
            let receipt = sender.send_tracked(1).await.unwrap();
            std::mem::forget(there);
            (sender, here, receipt)
        });
        // A receiver that is already waiting is told, too.
        let waiting = others.spawn(async move { (receiver.recv().await, receiver) });
        its_own.shutdown_timeout(SOON);
        others.block_on(async {
            let (received, mut receiver) = soon("a receiver that waits", waiting).await.unwrap();
            assert_eq!(received, Err(RecvError::NodeStopped));
            assert_eq!(soon("recv", receiver.recv()).await, Err(RecvError::NodeStopped));
            soon("closed", sender.closed()).await;
            assert!(sender.is_closed());
            assert!(matches!(soon("send", sender.send(2)).await, Err(SendError::Closed(2))));
            assert_eq!(soon("a receipt", tracked.taken()).await, Err(ReceiptError::Unknown));
            assert_eq!(soon("flush", sender.flush()).await.unwrap_err().unknown, 1);
            let waited = soon("wait_for_receivers", sender.wait_for_receivers(9)).await;
            assert!(matches!(waited, Err(PermitError::Closed)));
            assert!(!a.health().live);
            let _astray = soon("shutdown", a.shutdown()).await;
        });
    }

    #[test]
    fn a_runtime_without_a_timer_is_named() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let listen: crate::Addr = "a:1".parse().unwrap();
        let options = crate::NodeOptions::new(listen.clone());
        let started = Node::start(options, network.transport(&listen), list.member());
        let said = runtime.block_on(started).unwrap_err().to_string();
        assert!(said.contains("no timer") && said.contains("enable_all"), "{said}");
    }

    /// That sender is the last that keeps the node.
    #[test]
    fn a_runtime_can_end_while_a_sender_is_on_its_way() {
        let (its_own, others) = (runtime(), runtime());
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let a: Node = its_own.block_on(node(&network, &list, "a:1"));
        let b: Node = others.block_on(node(&network, &list, "b:1"));
        // It takes nothing, so the sender does not arrive.
        let _at_b = others.block_on(async { b.receiver::<Sender<u8>>("b").await.unwrap() });
        its_own.block_on(async move {
            let to_b = a.sender("b").await.unwrap();
            let (sender, _receiver) = a.channel::<u8>();
            soon("room", to_b.send(sender)).await.unwrap();
        });
        let begun = tokio::time::Instant::now();
        its_own.shutdown_timeout(SOON);
        assert!(begun.elapsed() < SOON / 2, "the runtime cannot end");
    }
}
