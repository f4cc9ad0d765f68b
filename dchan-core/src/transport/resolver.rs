//! DNS lookups that outlive the dial which has started them (stale-while-revalidate, as in RFC 8767).
//!
//! While the first name server is down, each lookup takes as long as a whole dial may. A dial that waited for its own
//! lookup would then never connect. So a lookup always runs to its end, and its answer serves the next dials.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, LazyLock},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::SetOnce,
    time::{Instant, timeout},
};
use tracing::warn;

use crate::{Addr, LogLimit, base::DNS_LOOKUP};

/// How long a dial waits for a new answer if there is an earlier one.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);

/// How long an answer can stand in for a slow lookup. It must outlast such a lookup and the pause between two dials.
const MAX_ANSWER_AGE: Duration = Duration::from_secs(60);

/// A lookup that takes this long is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);

/// The resolver of this process. Transports dial without a node, so it cannot belong to one.
pub(crate) static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| Resolver::new(ask_system));

/// Resolves host names, with at most one lookup for each address at a time. Clones share their answers.
#[derive(Clone)]
pub(crate) struct Resolver {
    look_up: Arc<LookUp>,
    names: Arc<Mutex<BTreeMap<Addr, Name>>>,
    log: Arc<LogLimit>,
}

/// A function that blocks until it has the addresses of a host.
type LookUp = dyn Fn(&Addr) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The addresses of a host, or why there are none.
type Answer = Result<Vec<SocketAddr>, (io::ErrorKind, String)>;

/// What the resolver knows of one `host:port`.
#[derive(Default)]
struct Name {
    /// The last answer, and when it arrived.
    last: Option<(Answer, Instant)>,
    /// Gets the answer of the lookup that is running.
    running: Option<Arc<SetOnce<Answer>>>,
}

impl Resolver {
    fn new(look_up: impl Fn(&Addr) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { look_up: Arc::new(look_up), names: Arc::default(), log: Arc::default() }
    }

    /// Returns the addresses of a host: those of a new lookup, or the last answer if that lookup is slow.
    pub(crate) async fn resolve(&self, addr: &Addr) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.as_str().parse() {
            return Ok(vec![literal]);
        }

        let (running, last) = self.start_lookup(addr)?;
        let answer = match last {
            Some(last) => timeout(REFRESH_TIMEOUT, running.wait()).await.cloned().unwrap_or(last),
            None => running.wait().await.clone(),
        };

        answer.map_err(|(kind, reason)| {
            io::Error::new(kind, format!("{DNS_LOOKUP} of {} has failed: {reason}", addr.host()))
        })
    }

    /// Returns whether DNS is to blame if a dial of this address has just timed out: the first lookup is still running,
    /// or an answer has only just arrived.
    pub(crate) fn holds_up(&self, addr: &Addr) -> bool {
        let names = self.names.lock();
        let Some(name) = names.get(addr) else {
            return false;
        };

        match &name.last {
            Some((_, arrived)) => arrived.elapsed() < REFRESH_TIMEOUT,
            None => name.running.is_some(),
        }
    }

    /// Starts a lookup unless one is running. Returns the cell for its answer, and the last answer if that is recent.
    fn start_lookup(&self, addr: &Addr) -> io::Result<(Arc<SetOnce<Answer>>, Option<Answer>)> {
        let mut names = self.names.lock();

        // Old answers of all addresses are forgotten here, as the resolver has no task that could do it.
        names.retain(|_, name| {
            name.last.take_if(|(_, arrived)| arrived.elapsed() > MAX_ANSWER_AGE);
            name.last.is_some() || name.running.is_some()
        });

        let name = names.entry(addr.clone()).or_default();
        let last = name.last.as_ref().map(|(answer, _)| answer.clone());
        if let Some(running) = &name.running {
            return Ok((running.clone(), last));
        }

        // The lookup gets a thread of its own. A runtime would wait for a blocking task when it shuts down, and other
        // runtimes may need the answer.
        let resolver = self.clone();
        let addr = addr.clone();
        thread::Builder::new()
            .name("dchan-dns".into())
            .spawn(move || resolver.run_lookup(addr))?;

        // The thread cannot deliver its answer before this, because it needs the lock of `names`.
        let running = name.running.insert(Arc::default());
        Ok((running.clone(), last))
    }

    /// Blocks until the lookup has ended, and gives its answer to the waiting dials and to the next ones.
    fn run_lookup(&self, addr: Addr) {
        let began = Instant::now();
        let answer = (self.look_up)(&addr).map_err(|error| (error.kind(), error.to_string()));

        let took = began.elapsed();
        if took >= SLOW_LOOKUP
            && let Some(held) = self.log.pass("slow")
        {
            let error = answer.as_ref().err().map(|(_, reason)| reason);
            warn!(
                host = addr.host(),
                ?took,
                error,
                suppressed = held.lines(),
                "a DNS lookup was slow: check the name servers"
            );
        }

        let mut names = self.names.lock();
        let name = names.entry(addr).or_default();
        name.last = Some((answer.clone(), Instant::now()));
        if let Some(running) = name.running.take() {
            let _only_this_thread_sets_it = running.set(answer);
        }
    }
}

fn ask_system(addr: &Addr) -> io::Result<Vec<SocketAddr>> {
    Ok(addr.as_str().to_socket_addrs()?.collect())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{SyncSender, sync_channel};

    use dchan_test_support::{soon, until};
    use futures::FutureExt;

    use super::*;

    type Answers = SyncSender<io::Result<Vec<SocketAddr>>>;

    /// Returns a resolver whose lookups each wait for one of the answers.
    fn resolver() -> (Resolver, Answers, Addr) {
        let (answers, answered) = sync_channel(0);
        let answered = Mutex::new(answered);
        let look_up = move |_: &Addr| answered.lock().recv().unwrap_or(Ok(Vec::new()));
        (Resolver::new(look_up), answers, "founder.test:1".parse().unwrap())
    }

    fn host(number: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, number], 1))]
    }

    async fn finish(resolver: &Resolver, answers: &Answers, answer: io::Result<Vec<SocketAddr>>) {
        answers.send(answer).unwrap();
        let is_idle = || resolver.names.lock().values().all(|name| name.running.is_none());
        until("the lookup has ended", is_idle).await;
    }

    #[tokio::test]
    async fn a_lookup_that_is_too_slow_for_its_dial_serves_the_next_ones() {
        let (resolver, answers, addr) = resolver();
        for _ in 0..3 {
            assert!(resolver.resolve(&addr).now_or_never().is_none());
        }
        assert!(resolver.holds_up(&addr));
        finish(&resolver, &answers, Ok(host(1))).await;
        assert!(answers.try_send(Ok(host(9))).is_err(), "the dials have shared one lookup");

        // Each dial has the name looked up again, so a host that moves is followed.
        assert_eq!(soon("the last answer", resolver.resolve(&addr)).await.unwrap(), host(1));
        finish(&resolver, &answers, Ok(host(2))).await;
        assert_eq!(soon("the last answer", resolver.resolve(&addr)).await.unwrap(), host(2));
    }

    #[tokio::test]
    async fn a_slow_failure_reaches_the_next_dial() {
        let (resolver, answers, addr) = resolver();
        assert!(resolver.resolve(&addr).now_or_never().is_none());
        finish(&resolver, &answers, Err(io::Error::other("no name server answers"))).await;

        let error = soon("the last answer", resolver.resolve(&addr)).await.unwrap_err();
        let expected = "the DNS lookup of founder.test has failed: no name server answers";
        assert_eq!(error.to_string(), expected);
    }

    #[tokio::test]
    async fn a_quick_answer_replaces_the_last_one_and_an_old_one_is_forgotten() {
        let (resolver, answers, addr) = resolver();
        for number in [1, 2] {
            let mut resolving = Box::pin(resolver.resolve(&addr));
            assert!(resolving.as_mut().now_or_never().is_none());
            finish(&resolver, &answers, Ok(host(number))).await;
            assert_eq!(resolving.await.unwrap(), host(number));
        }

        tokio::time::pause();
        tokio::time::advance(MAX_ANSWER_AGE * 2).await;
        assert!(timeout(REFRESH_TIMEOUT * 2, resolver.resolve(&addr)).await.is_err());
    }
}
