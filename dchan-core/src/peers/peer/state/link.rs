//! Which connection to a peer is the current one, which process it leads to, and how the last one ended
//! (rules `link-duplicates` and `link-close`).
//!
//! - A *boot* id names one process of the peer, and the *incarnation* is a counter that tells the later of two.
//! - The *rank* decides between two connections to the same process: the later attempt to dial wins.
//! - `Bye` is the last message of a peer that shuts down.

use std::{cmp::Ordering, time::Duration};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    Boot,
    id::ConnectionNumber,
    link::{Rank, Ranks},
    wire::{Hello, Refusal},
};

/// A connection that is cut is cut *early* if it has lasted no longer. Many proxies end a request after a minute.
const EARLY_CUT: Duration = Duration::from_secs(90);

/// The succession of connections to one peer. At most one exists at a time.
///
/// What is known of a connection stays after its end, until the next one is established.
#[derive(Default)]
pub(in crate::peers) struct Link {
    ranks: Ranks,
    /// The peer's hello from its last handshake.
    hello: Option<Hello>,
    /// The number of the current or last connection.
    connection: ConnectionNumber,
    /// Ends the current connection when it is cancelled. `None` without a connection.
    cancel: Option<CancellationToken>,
    /// When the current or last connection was established.
    connected_at: Option<Instant>,
    /// When a connection last ended without being replaced.
    disconnected_at: Option<Instant>,
    /// The number of consecutive connections that ended immediately. They cause backoff, like failed dials.
    brief_connections: u32,
    /// The number of consecutive connections to the peer's current process that were [cut early](EARLY_CUT).
    early_cuts: u32,
    /// The peer has been silent for `times.suspect`, and the lanes to it accept no new messages.
    is_suspect: bool,
    /// The peer has been disconnected for `times.lane`, and all lanes were given up.
    is_given_up: bool,
    /// The last connection in which the peer sent `Bye`.
    last_bye: ConnectionNumber,
    /// The last connection that was relayed.
    last_relayed: ConnectionNumber,
    /// An earlier connection to the peer's current process was direct.
    was_direct: bool,
}

/// How the frames of a connection travel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::peers) enum Path {
    Direct,
    /// Through a third node.
    Relayed,
}

/// A connection that has just become the current one.
pub(in crate::peers) struct NewConnection {
    pub(in crate::peers) connection: ConnectionNumber,
    /// Cancelled when the connection must end.
    pub(in crate::peers) cancel: CancellationToken,
    /// The previous connection led to another process of the peer.
    pub(in crate::peers) is_new_process: bool,
    /// The previous connection still existed, and was told to end.
    pub(in crate::peers) is_replacement: bool,
}

impl Link {
    /// Takes the attempt number for the next dial of this node.
    pub(super) fn next_attempt(&mut self) -> u64 {
        self.ranks.next_attempt()
    }

    /// Records an attempt number that the peer has used, which the next one of this node must exceed.
    pub(super) fn on_peer_attempt(&mut self, attempt: u64) {
        self.ranks.on_peer_attempt(attempt);
    }

    /// Makes a connection with this `hello` and `rank` the current one, and tells the previous one to end. The new
    /// connection ends when `stopping` is cancelled, and so at once if the node is already stopping.
    ///
    /// # Errors
    ///
    /// There is a connection to the same process with the same or a higher rank, or one to another process of the peer
    /// that is not older.
    pub(super) fn establish(
        &mut self,
        hello: &Hello,
        rank: Rank,
        stopping: &CancellationToken,
    ) -> Result<NewConnection, Refusal> {
        let is_new_process = self.boot().is_some_and(|boot| boot != hello.boot);
        if is_new_process {
            self.check_new_process(hello)?;
            // Ranks only compare connections between the same two processes.
            self.ranks = Ranks::default();
            self.early_cuts = 0;
        }
        if let Err(Rank { attempt, dialler }) = self.ranks.establish(rank) {
            return Err(Refusal::Established { attempt, dialler });
        }

        let was_last_direct = self.last_relayed != self.connection;
        self.was_direct = !is_new_process && (self.was_direct || was_last_direct);
        self.connection = self.connection.next();

        let cancel = stopping.child_token();
        let is_replacement = self.is_connected();
        self.close();
        self.cancel = Some(cancel.clone());

        self.hello = Some(hello.clone());
        self.connected_at = Some(Instant::now());
        self.is_suspect = false;
        self.is_given_up = false;

        Ok(NewConnection { connection: self.connection, cancel, is_new_process, is_replacement })
    }

    /// Checks that the process which sent `hello` may take the place of the known process of the peer.
    fn check_new_process(&self, hello: &Hello) -> Result<(), Refusal> {
        // Once the connection of the known process has ended, any process may follow, whatever its incarnation.
        let Some(connected) = self.hello.as_ref().filter(|_| self.is_connected()) else {
            return Ok(());
        };

        match hello.incarnation.cmp(&connected.incarnation) {
            Ordering::Greater => Ok(()),
            // A restart raises the incarnation, so this is a second process with the same identity.
            Ordering::Equal => Err(Refusal::Duplicate { ours: connected.boot, theirs: hello.boot }),
            Ordering::Less => {
                Err(Refusal::Outdated { ours: connected.incarnation, theirs: hello.incarnation })
            }
        }
    }

    /// Records that `connection` is relayed.
    pub(super) fn on_relayed(&mut self, connection: ConnectionNumber) {
        self.last_relayed = connection;
    }

    /// Records whether the peer is silent in the current connection.
    pub(super) fn set_suspect(&mut self, is_suspect: bool) {
        self.is_suspect = is_suspect;
    }

    /// Records that the peer has sent `Bye` in `connection`.
    pub(super) fn on_bye(&mut self, connection: ConnectionNumber) {
        self.last_bye = connection;
    }

    /// Tells the current connection to end, if there is one. It stays the current one until it [has
    /// ended](Self::on_ended).
    pub(in crate::peers) fn close(&self) {
        if let Some(cancel) = &self.cancel {
            cancel.cancel();
        }
    }

    /// Records that the current connection has ended. It counts as brief if it has lasted less than `brief`.
    pub(super) fn on_ended(&mut self, now: Instant, brief: Duration) {
        self.cancel = None;
        self.ranks.on_disconnected();
        self.disconnected_at = Some(now);

        let lasted = self.connected_at.map(|at| now.saturating_duration_since(at));
        if lasted.is_some_and(|lasted| lasted < brief) {
            self.brief_connections += 1;
        } else {
            self.brief_connections = 0;
        }
    }

    /// Records whether the connection that has just ended was cut, and returns how many in a row were cut early.
    pub(super) fn count_cut(&mut self, now: Instant, is_cut: bool) -> u32 {
        let is_early = self.connected_at.is_some_and(|at| now - at <= EARLY_CUT);
        self.early_cuts = if is_cut && is_early { self.early_cuts + 1 } else { 0 };
        self.early_cuts
    }

    /// Records that all lanes are given up. That holds until the next connection.
    pub(super) fn on_given_up(&mut self) {
        self.is_given_up = true;
    }

    /// The number of the current or last connection.
    pub(in crate::peers) fn connection(&self) -> ConnectionNumber {
        self.connection
    }

    /// The peer's hello from its last handshake.
    pub(in crate::peers) fn hello(&self) -> Option<&Hello> {
        self.hello.as_ref()
    }

    /// The process that the current or last connection led to.
    pub(in crate::peers) fn boot(&self) -> Option<Boot> {
        self.hello.as_ref().map(|hello| hello.boot)
    }

    /// Whether the current or last connection led to `process`.
    pub(in crate::peers) fn leads_to(&self, process: Boot) -> bool {
        self.boot() == Some(process)
    }

    pub(in crate::peers) fn is_connected(&self) -> bool {
        self.cancel.is_some()
    }

    /// Whether `connection` has neither ended nor been replaced.
    pub(in crate::peers) fn is_connected_in(&self, connection: ConnectionNumber) -> bool {
        self.connection == connection && self.is_connected()
    }

    /// Whether the peer has been silent for `times.suspect` in the current or last connection.
    pub(in crate::peers) fn is_suspect(&self) -> bool {
        self.is_suspect
    }

    /// Whether the peer has been disconnected for `times.lane`, and all lanes were given up.
    pub(in crate::peers) fn is_given_up(&self) -> bool {
        self.is_given_up
    }

    /// Whether the peer is connected, and not silent.
    pub(in crate::peers) fn is_heard(&self) -> bool {
        self.is_connected() && !self.is_suspect
    }

    /// When the current or last connection was established.
    pub(in crate::peers) fn connected_at(&self) -> Option<Instant> {
        self.connected_at
    }

    /// When a connection last ended without being replaced.
    pub(in crate::peers) fn disconnected_at(&self) -> Option<Instant> {
        self.disconnected_at
    }

    /// The number of consecutive connections that ended immediately.
    pub(in crate::peers) fn brief_connections(&self) -> u32 {
        self.brief_connections
    }

    /// Whether the last `Bye` of the peer came in `connection`.
    pub(in crate::peers) fn had_bye_in(&self, connection: ConnectionNumber) -> bool {
        self.last_bye == connection
    }

    /// Whether the peer has sent `Bye` in the current or last connection.
    pub(in crate::peers) fn has_left(&self) -> bool {
        self.connection != ConnectionNumber::NONE && self.had_bye_in(self.connection)
    }

    /// The last connection that was relayed.
    pub(in crate::peers) fn last_relayed(&self) -> ConnectionNumber {
        self.last_relayed
    }

    /// Whether the current or last connection led to `process`, and was not relayed.
    pub(in crate::peers) fn is_direct_to(&self, process: Boot) -> bool {
        self.leads_to(process) && self.last_relayed != self.connection
    }

    /// Whether the current connection is relayed, although the two processes were connected directly before.
    pub(in crate::peers) fn is_detoured(&self) -> bool {
        self.is_connected_in(self.last_relayed) && self.was_direct
    }
}
