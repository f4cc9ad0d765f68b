//! The division of a receiver's capacity into standing credit, headroom and shares (rule `credit-shares`).
//!
//! ```text
//! | standing credit, for each lane | headroom | the rest, in equal parts for the lanes that want credit |
//! ```

use super::Account;
use crate::lane::{ACK_BATCH, LEAST_CREDIT, Volume};

/// The most standing credit of a lane. It is renewed when half of it is used, so a light sender never runs out.
pub(super) const MAX_STANDING: Volume = Volume { messages: 16, bytes: 4096 };
/// The same for the receivers of answers and of subjects. A renewal then costs no frame beyond that of the
/// acknowledgement.
pub(super) const MAX_LARGE_STANDING: Volume =
    Volume { messages: 2 * ACK_BATCH.messages, bytes: 2 * ACK_BATCH.bytes };
/// The lanes get more standing credit than the least only within this fraction of the capacity.
const STANDING_DIVISOR: u64 = 8;
/// The headroom of a large capacity is this fraction of it.
const HEADROOM_DIVISOR: u64 = 32;

/// How much credit each lane of a receiver should have.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Division {
    /// What a lane has without asking, so that its next message need not wait for a round trip.
    pub(super) standing: Volume,
    /// What is kept free for standing credit, so that a new lane need not wait until another one has returned some.
    pub(super) headroom: Volume,
    /// What a lane has while it wants credit, including its standing credit.
    pub(super) share: Volume,
}

impl Division {
    /// Divides `capacity` among `lanes` that have standing credit, and the rest of it into `shares` parts.
    pub(super) fn new(
        capacity: Volume,
        max_standing: Volume,
        lanes: u64,
        shares: u64,
        has_headroom: bool,
    ) -> Self {
        // Standing credit shrinks only when the number of lanes doubles. Otherwise each new lane would leave all others
        // with credit to return.
        let mut standing =
            (capacity / (STANDING_DIVISOR * lanes.next_power_of_two())).min(max_standing);
        if standing.messages <= 1 || standing.bytes <= 1 {
            standing = LEAST_CREDIT;
        }
        let rest = capacity.saturating_sub(standing * lanes);

        // There should be enough for a new lane, and for the one that it takes its share from.
        let mut headroom = (capacity / HEADROOM_DIVISOR).max(standing * 2).min(rest / 4);
        if !has_headroom || headroom.messages == 0 {
            headroom = Volume::default();
        }

        let share = standing + rest.saturating_sub(headroom) / shares;
        Self { standing, headroom, share }
    }

    /// Divides all of `capacity` into `shares` parts.
    pub(super) fn without_standing(capacity: Volume, shares: u64) -> Self {
        Self { share: (capacity / shares).max(LEAST_CREDIT), ..Self::default() }
    }

    /// Returns the credit that a lane should have. One that was asked to return some gets no share before it answers.
    pub(super) fn entitlement(&self, account: &Account) -> Volume {
        if account.has_share() && !account.is_asked() {
            self.share
        } else {
            self.standing
        }
    }
}
