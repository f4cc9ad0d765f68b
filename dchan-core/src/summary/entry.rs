//! The entries that stand for a pattern, and those that let a subject through (rule `summary-entries`).

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use crate::{
    pattern::{INBOX_PREFIX, is_inbox},
    wire::Entry,
};

/// How many digits the inboxes of one receiver have in common.
const SHARED_INBOX_DIGITS: usize = 8;
/// Set in the entries of patterns with a wildcard, and in no others.
const WILDCARD_BIT: u32 = 1;

/// Returns the beginning of the inboxes of a receiver that has drawn this number.
pub(crate) fn inbox_prefix(random: u32) -> String {
    format!("{INBOX_PREFIX}{random:0SHARED_INBOX_DIGITS$x}")
}

/// Returns the entry of a valid pattern: the hash of its text before the first wildcard.
pub(crate) fn entry_of(pattern: &str) -> Entry {
    if is_inbox(pattern) {
        return literal(&pattern[..INBOX_PREFIX.len() + SHARED_INBOX_DIGITS]);
    }
    match pattern.find(['*', '>']) {
        Some(end) => beginning(&pattern[..end]),
        None => literal(pattern),
    }
}

/// Whether an entry is that of a pattern with a wildcard.
pub(super) fn is_for_wildcard(entry: Entry) -> bool {
    entry.0 & WILDCARD_BIT != 0
}

/// Returns the entries of all patterns that may match a subject. Each lookup is likely to miss the CPU's cache, so those
/// of patterns with wildcards are left out unless there may be any.
pub(super) fn entries_for(subject: &str, with_wildcards: bool) -> impl Iterator<Item = Entry> {
    let after_dots = subject.match_indices('.').map(|(at, _)| at + 1);
    let beginnings = std::iter::once(0).chain(after_dots).map(|end| beginning(&subject[..end]));

    let for_wildcards = (with_wildcards && !is_inbox(subject)).then_some(beginnings);
    std::iter::once(entry_of(subject)).chain(for_wildcards.into_iter().flatten())
}

fn literal(text: &str) -> Entry {
    Entry(hash(text) & !WILDCARD_BIT)
}

fn beginning(text: &str) -> Entry {
    Entry(hash(text) | WILDCARD_BIT)
}

/// All nodes must agree on this hash, so it has no key. A collision only makes a summary wider.
fn hash(text: &str) -> u32 {
    let mut hasher = SipHasher13::new();
    hasher.write(text.as_bytes());
    hasher.finish() as u32
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::pattern::intersection;

    fn lets_through(pattern: &str, subject: &str) -> bool {
        let wanted = entry_of(pattern);
        entries_for(subject, is_for_wildcard(wanted)).any(|entry| entry == wanted)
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
