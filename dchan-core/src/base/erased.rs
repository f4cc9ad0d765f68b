//! A boxed future, which saves the application from compiling the code behind a public `async fn`.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use parking_lot::Mutex;

/// A boxed future, which keeps its code in the crate that creates it.
///
/// The body of an `async fn` is compiled in each crate that awaits it, with all that it awaits and spawns. A function
/// without type parameters that returns this is compiled once. It costs an allocation, so it is not for the path of a
/// message.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Erased<'a, T>(
    /// The mutex is never locked. It makes the future `Sync`, which public futures must stay.
    Mutex<BoxFuture<'a, T>>,
);

impl<'a, T> Erased<'a, T> {
    /// Boxes a future.
    pub fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        Self(Mutex::new(Box::pin(future)))
    }
}

impl<T> Future for Erased<'_, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.get_mut().0.get_mut().as_mut().poll(cx)
    }
}

impl<T> fmt::Debug for Erased<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Erased").finish_non_exhaustive()
    }
}
