//! Happy Eyeballs (RFC 8305): connecting to a host that has several addresses.

use std::{net::SocketAddr, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{ErrorKind, RESOLVER, TransportError};
use crate::Addr;

/// How long to wait for one address before trying the next one in parallel.
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

tokio::task_local! {
    /// The address that stands in for all those of the host. See [`Addr::reaching_only`].
    static ONLY_ADDRESS: SocketAddr;
}

impl Addr {
    /// Resolves the host and connects to the first of its addresses that responds.
    ///
    /// This is a helper for transports, which supply `connect` to open a connection to one address. Because packets to
    /// an address can be dropped silently, the next address is tried in parallel when an attempt fails or gets no
    /// response within 250 ms, as in Happy Eyeballs (RFC 8305).
    ///
    /// Each call looks the host up. If that takes more than 250 ms, the call goes on with the previous answer, provided
    /// that it is less than a minute old.
    ///
    /// # Errors
    ///
    /// Returns an error if the host has no address, or the last failure if all addresses fail. Addresses that this
    /// machine has no route to are ignored unless there are no others. A closed port is only reported if it is closed
    /// at all remaining addresses. See [`TransportError::is_port_closed`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels all attempts. A lookup runs to its end, for the next call.
    pub async fn reach<T, F: Future<Output = Result<T, TransportError>>>(
        &self,
        connect: impl FnMut(SocketAddr) -> F,
    ) -> Result<T, TransportError> {
        let resolved = match ONLY_ADDRESS.try_with(|at| *at) {
            Ok(at) => Ok(vec![at]),
            Err(_not_set) => RESOLVER.resolve(self).await,
        };
        let addresses = resolved.map_err(|error| TransportError::io("dial", self, error))?;

        match race(addresses, connect, weight).await {
            Some(outcome) => outcome,
            // The host has no address.
            None => Err(TransportError::new(ErrorKind::Unreachable, "dial", self)),
        }
    }

    /// Runs a dial in which [`reach`](Self::reach) tries only the address `at`. The trait `Transport` cannot say that.
    pub(crate) async fn reaching_only<T>(at: SocketAddr, dial: impl Future<Output = T>) -> T {
        ONLY_ADDRESS.scope(at, dial).await
    }
}

/// Ranks a failure at one address by how much it reveals about the host. A missing route reveals nothing, and a closed
/// port may be open at another address. So a missing route ranks lowest, then a closed port, and then any other
/// failure.
fn weight(error: &TransportError) -> (bool, bool) {
    (!error.is_without_route(), !error.is_port_closed())
}

/// Starts staggered connection attempts, one per address. Returns the first success, or else the last of the failures
/// with the greatest `weight`. Returns `None` if there is no address.
async fn race<T, E, W: Ord, F: Future<Output = Result<T, E>>>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    mut connect: impl FnMut(SocketAddr) -> F,
    weight: impl Fn(&E) -> W,
) -> Option<Result<T, E>> {
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = None;

    loop {
        // Each pass starts one more attempt. When all are started, the wait has no limit.
        let ended = match addresses.next() {
            Some(address) => {
                attempts.push(connect(address));
                timeout(CONNECTION_ATTEMPT_DELAY, attempts.next()).await
            }
            None => Ok(attempts.next().await),
        };

        match ended {
            Ok(Some(Ok(connected))) => return Some(Ok(connected)),
            Ok(Some(Err(error))) => {
                if failure.as_ref().is_none_or(|known| weight(&error) >= weight(known)) {
                    failure = Some(error);
                }
            }
            // All attempts have failed.
            Ok(None) => return failure.map(Err),
            // The attempts so far go on, and the next address joins them.
            Err(_elapsed) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::transport::error::FAMILY_NOT_SUPPORTED;

    /// Connects to addresses that answer after so many milliseconds, or never. Returns the result and the time that it
    /// took.
    async fn reached(answers: &[(u64, Result<u16, u16>)]) -> (Option<Result<u16, u16>>, u64) {
        let began = Instant::now();
        let address = |at| SocketAddr::from(([127, 0, 0, 1], at as u16));
        let connect = async |at: SocketAddr| {
            let (after, answer) = answers[usize::from(at.port())];
            sleep(Duration::from_millis(after)).await;
            answer
        };
        let reached = race((0..answers.len()).map(address), connect, |error| *error != 0).await;
        (reached, began.elapsed().as_millis() as u64)
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_never_answers_keeps_nobody_from_the_next() {
        const NEVER: u64 = 1 << 40;
        assert_eq!(reached(&[]).await, (None, 0));
        assert_eq!(reached(&[(10, Ok(1)), (0, Ok(2))]).await, (Some(Ok(1)), 10));
        assert_eq!(reached(&[(10, Err(1)), (5, Ok(2))]).await, (Some(Ok(2)), 15));
        assert_eq!(reached(&[(10, Err(1)), (5, Err(0))]).await, (Some(Err(1)), 15));
        assert_eq!(reached(&[(10, Err(0)), (5, Err(1))]).await, (Some(Err(1)), 15));
        assert_eq!(reached(&[(10, Err(0)), (5, Err(0))]).await, (Some(Err(0)), 15));
        assert_eq!(reached(&[(NEVER, Ok(1)), (5, Ok(2))]).await, (Some(Ok(2)), 255));
        assert_eq!(reached(&[(300, Ok(1)), (NEVER, Ok(2))]).await, (Some(Ok(1)), 300));
        assert_eq!(reached(&[(400, Err(1)), (10, Err(2))]).await, (Some(Err(1)), 400));
    }

    #[tokio::test]
    async fn an_address_that_this_machine_cannot_dial_hides_no_closed_port() {
        use std::io::{
            Error,
            ErrorKind::{AddrNotAvailable, ConnectionRefused, NetworkUnreachable},
        };
        let to: Addr = "localhost:1".parse().unwrap();
        let without_ipv6 = || Error::from_raw_os_error(FAMILY_NOT_SUPPORTED);
        let missing: [fn() -> Error; 3] =
            [|| AddrNotAvailable.into(), || NetworkUnreachable.into(), without_ipv6];
        for (missing, closed) in
            missing.into_iter().flat_map(|missing| [(missing, 0), (missing, 1)])
        {
            let addresses = (0..2).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
            let connect = async |at: SocketAddr| {
                let error = if at.port() == closed {
                    ConnectionRefused.into()
                } else {
                    missing()
                };
                Err::<(), _>(TransportError::io("dial", &to, error))
            };
            let failed = race(addresses, connect, weight).await.unwrap().unwrap_err();
            assert!(failed.is_port_closed(), "{failed:?}");
        }
    }
}
