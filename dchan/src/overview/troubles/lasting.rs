//! Debounces problems, so that short-lived ones do not make the display flicker.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use super::{Trouble, sort};

/// How long a problem must persist before it is shown.
const SHOW_DELAY: Duration = Duration::from_secs(5);
/// How long a problem is still shown after it has ended.
const HIDE_DELAY: Duration = Duration::from_secs(3);

/// The problems that were detected recently.
#[derive(Debug, Default)]
pub(in crate::overview) struct Debouncer {
    troubles: HashMap<(String, Vec<String>), RecentTrouble>,
    has_looked: bool,
}

#[derive(Debug)]
struct RecentTrouble {
    since: Instant,
    last: Instant,
    trouble: Trouble,
}

impl Debouncer {
    /// Returns the problems that have persisted. The first call returns all of them, because their age is unknown.
    pub(in crate::overview) fn filter(
        &mut self,
        now: Instant,
        found: Vec<Trouble>,
    ) -> Vec<Trouble> {
        let since = match self.has_looked {
            true => now,
            false => now.checked_sub(SHOW_DELAY).unwrap_or(now),
        };
        self.has_looked = true;
        for trouble in found {
            let key = (trouble.kind.clone(), trouble.on.clone());
            let since = self.troubles.get(&key).map_or(since, |lately| lately.since);
            self.troubles.insert(key, RecentTrouble { since, last: now, trouble });
        }
        self.troubles.retain(|_, lately| now - lately.last < HIDE_DELAY);
        let lasting = self.troubles.values().filter(|lately| now - lately.since >= SHOW_DELAY);
        let mut lasting: Vec<_> = lasting.map(|lately| lately.trouble.clone()).collect();
        sort(&mut lasting);
        lasting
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
