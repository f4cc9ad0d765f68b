//! The entries of all summaries that a publisher has, in one table, so that a publish costs the same with any number of
//! receivers.

use crate::wire::Entry;

/// The low bits of an item, which have the index of a summary. As many high bits of its entry select its bucket, so an
/// item needs only four bytes.
const INDEX_BITS: u32 = 12;
const INDEX_MASK: u32 = (1 << INDEX_BITS) - 1;

/// How many summaries the table can tell apart.
pub(super) const MAX_SUMMARIES: usize = 1 << INDEX_BITS;

const BUCKETS: usize = 1 << INDEX_BITS;
const BUCKETS_PER_PAGE: usize = 64;

/// A multiset of pairs of an entry and the index of its summary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Entries {
    /// The sorted buckets, in pages. A page has none before its first entry, because most tables are nearly empty.
    pages: Vec<Vec<Bucket>>,
}

type Bucket = Vec<u32>;

impl Entries {
    /// Adds sorted entries to a summary.
    pub(super) fn add(&mut self, summary: usize, entries: &[Entry]) {
        for group in by_bucket(entries) {
            let bucket = self.bucket_mut(group[0]);
            if bucket.capacity() - bucket.len() < group.len() {
                // A vector would double its size, which is too much for millions of entries.
                bucket.reserve_exact(group.len() + bucket.len() / 8);
            }

            bucket.extend(group.iter().map(|entry| item_of(*entry, summary)));
            // This sort merges the two sorted runs in linear time.
            bucket.sort();
        }
    }

    /// Removes sorted entries from a summary, each as often as it is given. Returns how many the summary had.
    pub(super) fn remove(&mut self, summary: usize, entries: &[Entry]) -> usize {
        let mut removed = 0;
        for group in by_bucket(entries) {
            let bucket = self.bucket_mut(group[0]);
            let before = bucket.len();
            let mut items = group.iter().map(|entry| item_of(*entry, summary)).peekable();
            bucket.retain(|item| {
                while items.next_if(|unknown| unknown < item).is_some() {}
                items.next_if_eq(item).is_none()
            });
            removed += before - bucket.len();
            shrink(bucket);
        }
        removed
    }

    /// Removes all entries of a summary.
    pub(super) fn clear(&mut self, summary: usize) {
        for bucket in self.pages.iter_mut().flatten() {
            bucket.retain(|item| (item & INDEX_MASK) as usize != summary);
            shrink(bucket);
        }
    }

    /// Appends the summaries that have an entry to `found`.
    pub(super) fn find(&self, entry: Entry, found: &mut Vec<usize>) {
        let index = bucket_of(entry);
        let page = self.pages.get(index / BUCKETS_PER_PAGE);
        let Some(bucket) = page.and_then(|page| page.get(index % BUCKETS_PER_PAGE)) else {
            return;
        };

        let first = item_of(entry, 0);
        let mut rest = &bucket[bucket.partition_point(|item| *item < first)..];
        while let Some(&item) = rest.first()
            && item & !INDEX_MASK == first
        {
            found.push((item & INDEX_MASK) as usize);
            // A summary has an entry once for each pattern with that beginning, and those can be many.
            rest = &rest[rest.partition_point(|same| *same == item)..];
        }
    }

    fn bucket_mut(&mut self, entry: Entry) -> &mut Bucket {
        let index = bucket_of(entry);
        self.pages.resize_with(BUCKETS / BUCKETS_PER_PAGE, Vec::new);

        let page = &mut self.pages[index / BUCKETS_PER_PAGE];
        page.resize_with(BUCKETS_PER_PAGE, Bucket::new);
        &mut page[index % BUCKETS_PER_PAGE]
    }
}

fn by_bucket(sorted: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    sorted.chunk_by(|one, next| bucket_of(*one) == bucket_of(*next))
}

fn bucket_of(entry: Entry) -> usize {
    (entry.0 >> (u32::BITS - INDEX_BITS)) as usize
}

fn item_of(entry: Entry, summary: usize) -> u32 {
    entry.0 << INDEX_BITS | summary as u32
}

/// Returns the memory that a bucket no longer needs.
fn shrink(bucket: &mut Bucket) {
    if bucket.len() < bucket.capacity() * 2 / 3 {
        bucket.shrink_to(bucket.len() + bucket.len() / 8);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    const SOME_ENTRIES: [Entry; 5] =
        [Entry(0), Entry(1), Entry(1 << 20), Entry(u32::MAX - 1), Entry(u32::MAX)];

    proptest! {
        #[test]
        fn the_table_is_a_multiset(
            steps in vec((0..5, select(&[0, 1, MAX_SUMMARIES - 1][..]), vec(select(&SOME_ENTRIES[..]), 0..6)), 0..30),
        ) {
            let mut table = Entries::default();
            let mut expected: Vec<(Entry, usize)> = Vec::new();
            for (action, summary, mut entries) in steps {
                entries.sort();
                match action {
                    0 => {
                        table.clear(summary);
                        expected.retain(|(_, of)| *of != summary);
                    }
                    1 | 2 => {
                        let before = expected.len();
                        for entry in &entries {
                            if let Some(at) = expected.iter().position(|pair| *pair == (*entry, summary)) {
                                expected.remove(at);
                            }
                        }
                        prop_assert_eq!(table.remove(summary, &entries), before - expected.len());
                    }
                    _ => {
                        table.add(summary, &entries);
                        expected.extend(entries.iter().map(|entry| (*entry, summary)));
                    }
                }

                let mut distinct = expected.clone();
                distinct.sort();
                distinct.dedup();
                let mut all_found = Vec::new();
                for entry in SOME_ENTRIES {
                    let mut found = Vec::new();
                    table.find(entry, &mut found);
                    all_found.extend(found.into_iter().map(|summary| (entry, summary)));
                }
                prop_assert_eq!(all_found, distinct);
            }
        }
    }

    #[test]
    fn a_million_entries_that_come_in_small_updates_take_at_most_five_bytes_each() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut table = Entries::default();
        for _ in 0..20 {
            let mut entries: Vec<_> = (0..50_000).map(|_| Entry(random.u32(..))).collect();
            entries.sort_unstable();
            table.add(0, &entries);
        }

        let size = |bucket: &Bucket| size_of::<Bucket>() + 4 * bucket.capacity();
        let bytes: usize = table.pages.iter().flatten().map(size).sum();
        assert!(bytes <= 5_000_000, "{bytes}");
    }
}
