//! Finds the patterns that match a subject: by a hash table for those without wildcards, and by a trie for the others.

use std::{collections::HashMap, sync::Arc};

use crate::pattern::{ANY_PART, ANY_REST, has_wildcard, is_inbox};

/// A list for each pattern. The patterns must be valid.
pub(super) struct Index<S> {
    /// Most patterns are here, where they take less memory than in the trie.
    exact: HashMap<Arc<str>, Vec<S>>,
    wildcards: Branch<S>,
}

/// The patterns that begin with the same parts.
struct Branch<S> {
    /// The list of the pattern that ends here.
    end: Vec<S>,
    /// The list of the pattern that goes on with `>`.
    any_rest: Vec<S>,
    any_part: Option<Box<Self>>,
    named: HashMap<Box<str>, Box<Self>>,
}

impl<S> Index<S> {
    pub(super) fn new() -> Self {
        Self { exact: HashMap::new(), wildcards: Branch::new() }
    }

    /// Returns the list of a pattern, in order to add to it.
    pub(super) fn list_mut(&mut self, pattern: &Arc<str>) -> &mut Vec<S> {
        if !has_wildcard(pattern) {
            return self.exact.entry(pattern.clone()).or_insert_with(|| Vec::with_capacity(1));
        }

        let mut branch = &mut self.wildcards;
        for part in pattern.split('.') {
            let create = || Box::new(Branch::new());
            branch = match part {
                ANY_REST => return &mut branch.any_rest,
                ANY_PART => branch.any_part.get_or_insert_with(create),
                _ => branch.named.entry(part.into()).or_insert_with(create),
            };
        }
        &mut branch.end
    }

    /// Lets `remove` take from the list of a pattern, and forgets the pattern if its list is empty then.
    pub(super) fn remove_from(&mut self, pattern: &str, remove: impl FnOnce(&mut Vec<S>)) {
        if has_wildcard(pattern) {
            return self.wildcards.remove_from(Some(pattern), remove);
        }

        if let Some(list) = self.exact.get_mut(pattern) {
            remove(list);
            if list.is_empty() {
                self.exact.remove(pattern);
                shrink_if_sparse(&mut self.exact);
            }
        }
    }

    /// Calls `found` with the list of each pattern that matches a subject. Some of the lists may be empty.
    pub(super) fn find(&self, subject: &str, found: &mut dyn FnMut(&[S])) {
        if let Some(list) = self.exact.get(subject) {
            found(list);
        }
        // A reply is only for the subscriber that has asked for it.
        if !is_inbox(subject) {
            self.wildcards.find(Some(subject), found);
        }
    }
}

/// In these methods, `rest` has the parts that follow those of the branch. It is `None` if there are no more.
impl<S> Branch<S> {
    fn new() -> Self {
        Self { end: Vec::new(), any_rest: Vec::new(), any_part: None, named: HashMap::new() }
    }

    fn remove_from(&mut self, rest: Option<&str>, remove: impl FnOnce(&mut Vec<S>)) {
        match rest.map(split_first) {
            None => remove(&mut self.end),
            Some((ANY_REST, _)) => remove(&mut self.any_rest),
            Some((ANY_PART, rest)) => {
                if let Some(branch) = &mut self.any_part {
                    branch.remove_from(rest, remove);
                    if branch.is_empty() {
                        self.any_part = None;
                    }
                }
            }
            Some((part, rest)) => {
                if let Some(branch) = self.named.get_mut(part) {
                    branch.remove_from(rest, remove);
                    if branch.is_empty() {
                        self.named.remove(part);
                        shrink_if_sparse(&mut self.named);
                    }
                }
            }
        }
    }

    fn find(&self, rest: Option<&str>, found: &mut dyn FnMut(&[S])) {
        let Some((part, rest)) = rest.map(split_first) else {
            found(&self.end);
            return;
        };

        found(&self.any_rest);
        if let Some(branch) = &self.any_part {
            branch.find(rest, found);
        }
        if let Some(branch) = self.named.get(part) {
            branch.find(rest, found);
        }
    }

    fn is_empty(&self) -> bool {
        self.end.is_empty()
            && self.any_rest.is_empty()
            && self.any_part.is_none()
            && self.named.is_empty()
    }
}

/// Returns the first part of a text, and the others if it has more.
fn split_first(text: &str) -> (&str, Option<&str>) {
    match text.split_once('.') {
        Some((first, rest)) => (first, Some(rest)),
        None => (text, None),
    }
}

/// Returns the memory that a map has needed at its peak.
fn shrink_if_sparse<K: Eq + std::hash::Hash, V>(map: &mut HashMap<K, V>) {
    if map.len() < map.capacity() / 8 {
        map.shrink_to(2 * map.len());
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::pattern::intersection;

    fn pattern() -> impl Strategy<Value = Arc<str>> {
        let first = vec(select(&["a", "b", "ab", "*"][..]), 0..3);
        let last = select(&["a", "b", "*", ">"][..]);
        (first, last).prop_map(|(first, last)| [first, vec![last]].concat().join(".").into())
    }

    fn subject() -> impl Strategy<Value = String> {
        vec(select(&["a", "b", "ab", "c"][..]), 1..5).prop_map(|parts| parts.join("."))
    }

    proptest! {
        #[test]
        fn a_subject_finds_the_patterns_that_a_topic_would_match(
            patterns in vec(pattern(), 0..40),
            subject in subject(),
        ) {
            let mut index = Index::new();
            for (number, pattern) in patterns.iter().enumerate() {
                index.list_mut(pattern).push(number);
            }

            for (first, pattern) in patterns.iter().enumerate() {
                let mut found = Vec::new();
                index.find(&subject, &mut |list| found.extend_from_slice(list));
                found.sort_unstable();

                let mut expected: Vec<usize> = (first..patterns.len()).collect();
                expected.retain(|number| intersection(&patterns[*number], &subject).is_some());
                prop_assert_eq!(found, expected);

                index.remove_from(pattern, |list| list.retain(|number| *number != first));
            }
            prop_assert!(index.exact.is_empty() && index.wildcards.is_empty());
        }
    }
}
