//! The entries that stand for a pattern, and those that let a subject through (rule `summary-entries`).

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use crate::{
    pattern::{INBOX_PREFIX, is_inbox},
    wire::Entry,
};

/// How many digits the inboxes of one receiver have in common.
const SHARED_INBOX_DIGITS: usize = 8;

/// Returns the beginning of the inboxes of a receiver that has drawn this number.
pub(crate) fn inbox_prefix(random: u32) -> String {
    format!("{INBOX_PREFIX}{random:0SHARED_INBOX_DIGITS$x}")
}

/// Returns the entry of a valid pattern: the hash of its text before the first wildcard.
pub(crate) fn entry_of(pattern: &str) -> Entry {
    let end = if is_inbox(pattern) {
        INBOX_PREFIX.len() + SHARED_INBOX_DIGITS
    } else {
        pattern.find(['*', '>']).unwrap_or(pattern.len())
    };
    hash(&pattern[..end])
}

/// Returns the entries of all patterns that may match a subject.
pub(super) fn entries_for(subject: &str) -> impl Iterator<Item = Entry> {
    let after_dots = subject.match_indices('.').map(|(at, _)| at + 1);
    let beginnings = std::iter::once(0).chain(after_dots).map(|end| hash(&subject[..end]));

    let for_wildcards = (!is_inbox(subject)).then_some(beginnings);
    std::iter::once(entry_of(subject)).chain(for_wildcards.into_iter().flatten())
}

/// All nodes must agree on this hash, so it has no key. A collision only makes a summary wider.
fn hash(text: &str) -> Entry {
    let mut hasher = SipHasher13::new();
    hasher.write(text.as_bytes());
    Entry(hasher.finish() as u32)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::pattern::intersection;

    fn lets_through(pattern: &str, subject: &str) -> bool {
        entries_for(subject).any(|entry| entry == entry_of(pattern))
    }

    proptest! {
        #[test]
        fn an_entry_is_never_too_narrow(
            first in vec(select(&["a", "b", "ä", "*"][..]), 0..3),
            last in select(&["a", "b", "*", ">"][..]),
            subject in vec(select(&["a", "b", "ä"][..]), 1..5),
        ) {
            let pattern = [first, vec![last]].concat().join(".");
            let subject = subject.join(".");
            if intersection(&pattern, &subject).is_some() {
                prop_assert!(lets_through(&pattern, &subject));
            }
        }
    }

    #[test]
    fn an_entry_keeps_other_rooms_and_the_inboxes_of_others_away() {
        assert!(!lets_through("room.1", "room.2"));
        assert!(!lets_through("room.1", "room.1.typing"));
        assert!(!lets_through("room.1.*", "room.2.typing"));

        let inbox = |receiver, rest: u128| format!("{}{rest:024x}", inbox_prefix(receiver));
        assert!(lets_through(&inbox(1, 1), &inbox(1, 2)));
        assert!(!lets_through(&inbox(1, 1), &inbox(2, 1)));
        assert!(!lets_through(">", &inbox(1, 1)));
    }
}
