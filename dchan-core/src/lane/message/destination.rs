//! Restrictions on the receivers that a message may be routed to.

use crate::ReceiverId;

/// The set of receivers that a message may be routed to. It stays with the message when the message is rerouted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Destination {
    #[default]
    Any,
    /// Any receiver but these.
    Except(Vec<ReceiverId>),
    /// Any receiver except these, which failed to decode the message. It goes only to a receiver that can check its
    /// type against its own (rule `job-redelivery`).
    Unreadable(Vec<ReceiverId>),
    /// Only this receiver. The message is not rerouted if the receiver returns it.
    Only(ReceiverId),
}

impl Destination {
    /// Whether this receiver may get the message.
    pub(crate) fn includes(&self, receiver: ReceiverId) -> bool {
        match self {
            Self::Only(only) => receiver == *only,
            _ => !self.excluded().contains(&receiver),
        }
    }

    /// Returns the explicitly excluded receivers. The list is empty for [`Only`](Self::Only).
    pub(crate) fn excluded(&self) -> &[ReceiverId] {
        match self {
            Self::Any | Self::Only(_) => &[],
            Self::Except(others) | Self::Unreadable(others) => others,
        }
    }

    /// Returns this destination without `receiver`, or `None` if no other receiver is allowed.
    pub(crate) fn without(&self, receiver: ReceiverId) -> Option<Self> {
        let mut excluded = self.excluded().to_vec();
        if !excluded.contains(&receiver) {
            excluded.push(receiver);
        }

        match self {
            Self::Any | Self::Except(_) => Some(Self::Except(excluded)),
            Self::Unreadable(_) => Some(Self::Unreadable(excluded)),
            Self::Only(_) => None,
        }
    }

    /// Returns the destination after `receiver` has failed to decode the message, or `None` if no other one is allowed.
    pub(crate) fn unreadable_by(&self, receiver: ReceiverId) -> Option<Self> {
        let remaining = self.without(receiver)?;
        Some(Self::Unreadable(remaining.excluded().to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Boot;

    #[test]
    fn each_receiver_that_is_left_out_stays_out() {
        let [a, b, c] = [1, 2, 3].map(|counter| ReceiverId { boot: Boot(1), counter });
        let others = Destination::Any.unreadable_by(a).and_then(|others| others.without(b));
        let others = others.unwrap();
        assert_eq!([a, b, c].map(|id| others.includes(id)), [false, false, true]);
        assert_eq!(others, Destination::Unreadable(vec![a, b]));
        assert_eq!(others.without(a), Some(others));
        assert!(Destination::Only(a).includes(a) && !Destination::Only(a).includes(b));
        assert_eq!(Destination::Only(a).without(b), None);
    }
}
