//! How long a node's certificates stay valid, and when that calls for an operator.

use serde::{Deserialize, Serialize};

/// A renewal is due when this part of the lifetime is left. Tools that renew certificates do so earlier.
const DUE_DIVISOR: u64 = 12;
/// However long the lifetime is, a renewal is not due before this many seconds are left: 30 days.
const MAX_NOTICE_SECONDS: u64 = 30 * 24 * 3600;
/// A renewal is urgent when this part of the notice is left.
const URGENT_DIVISOR: u64 = 4;

/// When the certificates of a node expire. After that, it can make no new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Expiries {
    /// The node's own certificate.
    pub node: Expiry,
    /// The certificate authority (CA) that has issued it. In a chain of CAs, this is the one that expires first.
    pub authority: Expiry,
}

/// How long one certificate stays valid, by the wall clock of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Expiry {
    /// The seconds until it expires. The number is negative afterwards.
    pub remaining_seconds: i64,
    /// The seconds from the beginning of its validity to the end.
    pub lifetime_seconds: u64,
}

impl Expiries {
    /// Pairs the expiry of a node's certificate with that of its CA.
    pub fn new(node: Expiry, authority: Expiry) -> Self {
        Self { node, authority }
    }
}

impl Expiry {
    /// Creates the expiry of a certificate from the values of its fields.
    pub fn new(remaining_seconds: i64, lifetime_seconds: u64) -> Self {
        Self { remaining_seconds, lifetime_seconds }
    }

    /// Returns whether a renewal is due: at most a twelfth of the lifetime is left, and at most 30 days.
    pub fn is_due(&self) -> bool {
        self.ends_within(self.notice_seconds())
    }

    /// Returns whether three quarters of the time since a renewal [became due](Self::is_due) have passed.
    pub fn is_urgent(&self) -> bool {
        self.ends_within(self.notice_seconds() / URGENT_DIVISOR)
    }

    fn notice_seconds(&self) -> u64 {
        (self.lifetime_seconds / DUE_DIVISOR).min(MAX_NOTICE_SECONDS)
    }

    fn ends_within(&self, seconds: u64) -> bool {
        i128::from(self.remaining_seconds) <= i128::from(seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;

    fn is_due_and_urgent(remaining: i64, lifetime: i64) -> [bool; 2] {
        let expiry = Expiry::new(remaining, lifetime.unsigned_abs());
        [expiry.is_due(), expiry.is_urgent()]
    }

    #[test]
    fn a_long_lived_certificate_gives_a_month_of_notice() {
        for lifetime in [365 * DAY, 3650 * DAY] {
            assert_eq!(is_due_and_urgent(31 * DAY, lifetime), [false, false]);
            assert_eq!(is_due_and_urgent(20 * DAY, lifetime), [true, false]);
            assert_eq!(is_due_and_urgent(7 * DAY, lifetime), [true, true]);
            assert_eq!(is_due_and_urgent(-DAY, lifetime), [true, true]);
        }
    }

    #[test]
    fn a_short_lived_certificate_is_due_only_if_its_renewal_has_failed() {
        assert_eq!(is_due_and_urgent(3 * HOUR, DAY), [false, false]);
        assert_eq!(is_due_and_urgent(HOUR, DAY), [true, false]);
    }
}
