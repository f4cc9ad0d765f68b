//! Kinds of protocol violations, for metrics and logs.

use std::fmt;

/// Defines [`Breach`], with its list of all variants and their names, from one table.
macro_rules! breaches {
    ($($(#[$doc:meta])* $kind:ident => $name:literal,)*) => {
        /// A kind of protocol violation by a peer, or a reason for refusing a connection.
        ///
        /// [`Metrics::breaches`](crate::Metrics::breaches) counts these events, and `docs/internals/attacks.md` lists their
        /// causes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Breach {
            $($(#[$doc])* $kind,)*
        }

        impl Breach {
            /// All variants of this enum.
            pub const ALL: &'static [Breach] = &[$(Breach::$kind,)*];

            /// Returns the name that metrics and logs use for this kind.
            pub fn name(self) -> &'static str {
                match self {
                    $(Breach::$kind => $name,)*
                }
            }
        }
    };
}

// The order matters: the variants from `Undecodable` on are those for which `is_violation` is true.
breaches! {
    /// The transport could not split the received bytes into frames.
    Malformed => "malformed",
    /// A connection did not complete its handshake in time.
    Late => "late",
    /// A connection was closed because too many handshakes were in progress.
    Crowded => "crowded",
    /// A connection closed during its handshake, which is typical of port scanners.
    Unfinished => "unfinished",
    /// The first frame was not a handshake.
    Handshake => "handshake",
    /// The peer uses a different protocol version.
    Version => "version",
    /// The peer belongs to a cluster with a different name or id.
    Cluster => "cluster",
    /// The peer uses a different transport.
    Transport => "transport",
    /// The peer's certificate is not valid for the host that it advertises.
    Name => "name",
    /// The node connected to itself, because an address in its configuration leads back to it.
    Oneself => "oneself",
    /// The peer is an older incarnation of a node that is already connected.
    Outdated => "outdated",
    /// The peer is a second process with the id of a node that is already connected.
    Duplicate => "duplicate",
    /// The peer is not in the membership view, and too many such peers are already connected.
    Stranger => "stranger",
    /// A frame cannot be decoded.
    Undecodable => "undecodable",
    /// A frame or a control message refers to a lane that does not exist.
    UnknownLane => "unknown_lane",
    /// A peer exceeded the limit on open lanes.
    TooManyLanes => "too_many_lanes",
    /// A frame or a message is out of order.
    Order => "order",
    /// A peer exceeded its flow-control credit, or announced an impossible amount of credit.
    Credit => "credit",
    /// A peer acknowledged messages or bytes that were never sent.
    Future => "future",
    /// A fragment of a large message or request is inconsistent with the preceding fragments.
    Part => "part",
    /// A message or a request exceeds the size limit.
    TooLarge => "too_large",
    /// A sending node did not acknowledge the reports that its messages could not be decoded.
    Unconfirmed => "unconfirmed",
    /// A message arrived at the wrong time, such as data after the end of a lane, or a second handshake.
    Untimely => "untimely",
    /// A peer did not return reclaimed credit while other lanes were waiting for it.
    Unanswered => "unanswered",
    /// A peer does not read the replies to its requests.
    Unread => "unread",
}

impl Breach {
    /// Returns whether this is a violation on an established connection. A correct peer never causes one, regardless of
    /// network or process faults.
    pub(crate) fn is_violation(self) -> bool {
        self >= Self::Undecodable
    }
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_name_of_its_own() {
        let names: std::collections::BTreeSet<_> = Breach::ALL.iter().map(|b| b.name()).collect();
        assert_eq!(names.len(), Breach::ALL.len());
    }
}
