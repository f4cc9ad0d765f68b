//! Kinds of protocol violations, for metrics and logs.

use std::fmt;

macro_rules! breaches {
    ($($(#[$doc:meta])* $kind:ident => $name:literal,)*) => {
        /// How a peer violated the protocol, or why a connection was refused.
        ///
        /// [`Metrics::breaches`](crate::Metrics::breaches) counts them, and `docs/security.md` lists what counts as one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Breach {
            $($(#[$doc])* $kind,)*
        }

        impl Breach {
            /// All kinds.
            pub const ALL: &'static [Breach] = &[$(Breach::$kind,)*];

            /// The label for metrics and logs.
            pub fn name(self) -> &'static str {
                match self {
                    $(Breach::$kind => $name,)*
                }
            }
        }
    };
}

breaches! {
    /// The transport could not split the received bytes into frames.
    Malformed => "malformed",
    /// A connection did not complete its handshake in time.
    Late => "late",
    /// A connection was closed because too many were in their handshake.
    Crowded => "crowded",
    /// A connection ended during its handshake, as those of port scanners do.
    Unfinished => "unfinished",
    /// The first frame was not a handshake.
    Handshake => "handshake",
    /// The peer has another protocol version.
    Version => "version",
    /// The peer belongs to another cluster, by name or id.
    Cluster => "cluster",
    /// The peer uses another transport.
    Transport => "transport",
    /// The peer's certificate is not valid for the host that it advertises.
    Name => "name",
    /// A node dialled itself: an address in its configuration leads back to it.
    Oneself => "oneself",
    /// An older incarnation of a node that is connected.
    Outdated => "outdated",
    /// A second process with the id of a node that is connected.
    Duplicate => "duplicate",
    /// A node that is not in the membership view, while too many such nodes are connected.
    Stranger => "stranger",
    /// A frame cannot be decoded.
    Undecodable => "undecodable",
    /// A frame or a control message refers to a lane that does not exist.
    UnknownLane => "unknown_lane",
    /// A peer opened more lanes than it may.
    TooManyLanes => "too_many_lanes",
    /// A frame or a message is out of order.
    Order => "order",
    /// A peer sent more than it had credit for, or announced impossible credit.
    Credit => "credit",
    /// A peer confirmed messages or bytes that were never sent.
    Future => "future",
    /// A part of a large message or request does not fit the parts before it.
    Part => "part",
    /// A message or a request exceeds the size limit.
    TooLarge => "too_large",
    /// A sending node does not confirm that messages could not be decoded.
    Unconfirmed => "unconfirmed",
    /// A message at the wrong time, such as data after the end of a lane or a second handshake.
    Untimely => "untimely",
    /// A peer did not return credit that was reclaimed, while other lanes wait for it.
    Unanswered => "unanswered",
    /// A peer does not read the answers to its requests.
    Unread => "unread",
}

impl Breach {
    /// Whether this is a violation within an established connection. No fault of the network or of a process makes a
    /// correct peer commit one.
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
