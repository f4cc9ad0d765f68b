//! Debounces problems, so that short-lived ones do not make the display flicker.
//!
//! The first snapshots are the *warm-up*. Their problems are shown at once, because they may have existed for long.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use super::{Kind, Trouble, sort};

/// How long a problem must persist before it is shown.
const SHOW_DELAY: Duration = Duration::from_secs(5);
/// How long a problem is still shown after it has ended.
const HIDE_DELAY: Duration = Duration::from_secs(3);
/// For how long after the first snapshot a problem may still count as one that existed before.
const MAX_WARM_UP: Duration = Duration::from_secs(6);

/// The problems that were detected recently.
#[derive(Debug, Default)]
pub(in crate::overview) struct Debouncer {
    /// A problem is identified by its kind and its affected rows, because its text changes.
    troubles: HashMap<(String, Vec<String>), RecentTrouble>,
    first_snapshot: Option<Instant>,
    is_warm: bool,
}

#[derive(Debug)]
struct RecentTrouble {
    first_seen: Instant,
    last_seen: Instant,
    trouble: Trouble,
}

impl Debouncer {
    /// Returns the problems that have persisted. While it warms up, it returns all of them, because their age is
    /// unknown.
    pub(in crate::overview) fn filter(
        &mut self,
        now: Instant,
        found: Vec<Trouble>,
    ) -> Vec<Trouble> {
        // During the warm-up, a new problem is backdated, so that it is shown at once.
        let new_since = if self.is_warm {
            now
        } else {
            now.checked_sub(SHOW_DELAY).unwrap_or(now)
        };
        self.first_snapshot.get_or_insert(now);

        for trouble in found {
            let key = (trouble.kind.clone(), trouble.on.clone());
            let first_seen = self.troubles.get(&key).map_or(new_since, |recent| recent.first_seen);
            self.troubles.insert(key, RecentTrouble { first_seen, last_seen: now, trouble });
        }
        self.troubles.retain(|_, recent| now - recent.last_seen < HIDE_DELAY);

        let lasting = self.troubles.values().filter(|recent| now - recent.first_seen >= SHOW_DELAY);
        let mut lasting: Vec<_> = lasting.map(|recent| recent.trouble.clone()).collect();
        sort(&mut lasting);
        lasting
    }

    /// Forgets the problems of this kind, so that they are only shown if they are found again.
    pub(in crate::overview) fn forget(&mut self, kind: Kind) {
        self.troubles.retain(|_, recent| !recent.trouble.is(kind));
    }

    /// Ends the warm-up, unless the last snapshot was incomplete and is one of the first.
    pub(in crate::overview) fn end_warm_up_unless(&mut self, is_incomplete: bool) {
        let is_late = self.first_snapshot.is_some_and(|first| first.elapsed() >= MAX_WARM_UP);
        if !is_incomplete || is_late {
            self.is_warm = true;
        }
    }

    pub(in crate::overview) fn is_warming_up(&self) -> bool {
        !self.is_warm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lasts_for_a_moment_is_left_out_later() {
        let (start, mut lasting) = (Instant::now(), Debouncer::default());
        let trouble = |kind: &str| Trouble { kind: kind.into(), ..Trouble::default() };
        let mut shown = |seconds, found: &[&str]| -> Vec<String> {
            let found = found.iter().map(|kind| trouble(kind)).collect();
            let shown = lasting.filter(start + Duration::from_secs(seconds), found);
            lasting.end_warm_up_unless(false);
            shown.into_iter().map(|trouble| trouble.kind).collect()
        };
        assert_eq!(shown(0, &["a"]), ["a"], "the first look");
        assert_eq!(shown(1, &["a", "b"]), ["a"]);
        assert_eq!(shown(2, &[]), ["a"], "it stays for a moment");
        assert!(shown(5, &[]).is_empty());
        assert!(shown(6, &["b"]).is_empty());
        assert!(shown(8, &["b"]).is_empty());
        assert_eq!(shown(11, &["b"]), ["b"]);
    }
}
