//! Counts failed jobs by their reasons, in bounded memory.
//!
//! Reasons with the same fixed text are a *family*. A family has a *row* for each combination of its *codes*: the
//! numbers with few values, such as an HTTP status. Each variable counts as a code until it proves to be none.
//!
//! Two rows differ in their fixed text or in a code, so the text of a row matches no job of another row.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::reasons::{ReasonGroup, Template, WILDCARD};

/// The maximum number of rows in a family.
const MAX_ROWS: usize = 32;
/// The maximum length of a code, which is that of `0x80070005`.
const MAX_CODE_LEN: usize = 10;
/// After one of these words, a short number is a code even if no value repeats.
const LABELS: [&str; 7] = ["code", "errno", "error", "exit", "http", "signal", "status"];
/// The maximum length of such a number.
const MAX_LABELLED_LEN: usize = 3;
/// The maximum number of values of a code without a label.
const MAX_VALUES: usize = 12;
/// How often its values must occur on average. The ids of a few jobs have few values too, but do not repeat.
const MIN_REPEATS: usize = 3;

/// Counts jobs by their reasons. A row is either exact or missing.
pub struct ReasonCounter<T> {
    /// The families by their [keys](key_of).
    families: BTreeMap<Vec<u8>, Family<T>>,
    max_families: usize,
    max_members: usize,
}

struct Family<T> {
    fixed: Vec<String>,
    /// The positions of the variables that may still be codes.
    codes: Vec<usize>,
    rows: Vec<Row<T>>,
    max_members: usize,
}

struct Row<T> {
    /// The variables that all jobs share, with [`WILDCARD`] where they differ.
    variables: Vec<String>,
    count: usize,
    members: Vec<T>,
}

/// What the values of a variable look like. An earlier variant is more likely a code.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    LabelledNumber,
    Number,
    Text,
}

impl<T: Ord> ReasonCounter<T> {
    /// Creates a counter for the first `max_families` families. Each row keeps its `max_members` smallest members.
    pub fn new(max_families: usize, max_members: usize) -> Self {
        Self { families: BTreeMap::new(), max_families, max_members }
    }

    /// Makes sure that reasons like this one are counted, however many others are added before them.
    pub fn reserve(&mut self, reason: &str) {
        self.family_of(&Template::of(reason));
    }

    /// Adds `count` jobs. Their reason may be the text of another counter's row.
    pub fn add(&mut self, reason: &str, count: usize, members: impl IntoIterator<Item = T>) {
        let template = Template::of(reason);
        if let Some(family) = self.family_of(&template) {
            family.add(&template.variables, count, members);
        }
    }

    /// Returns all rows of the `most` largest families, the largest row first.
    ///
    /// No family is cut short, so that a rare code is shown beside the frequent ones.
    pub fn into_rows(self, most: usize) -> Vec<ReasonGroup<T>> {
        let mut families: Vec<_> = self.families.into_values().collect();
        families.sort_by_key(|family| Reverse(family.count()));

        let mut rows: Vec<_> =
            families.into_iter().take(most).flat_map(Family::into_rows).collect();
        rows.sort_by(|a, b| b.count.cmp(&a.count).then_with(|| a.reason.cmp(&b.reason)));
        rows
    }

    /// Finds or adds a family. Returns `None` if there is no room for it.
    fn family_of(&mut self, template: &Template<'_>) -> Option<&mut Family<T>> {
        let key = key_of(template);
        if self.families.len() >= self.max_families {
            return self.families.get_mut(&key);
        }

        Some(self.families.entry(key).or_insert_with(|| Family {
            fixed: template.fixed.iter().map(|text| (*text).into()).collect(),
            codes: (0..template.variables.len()).collect(),
            rows: Vec::new(),
            max_members: self.max_members,
        }))
    }
}

impl<T: Ord> Family<T> {
    fn add(&mut self, variables: &[&str], count: usize, members: impl IntoIterator<Item = T>) {
        self.add_to_row(variables, count, members);

        while self.rows.len() > MAX_ROWS
            && let Some(position) = self.least_likely_code()
        {
            self.merge_at(position);
        }
    }

    fn add_to_row(
        &mut self,
        variables: &[&str],
        count: usize,
        members: impl IntoIterator<Item = T>,
    ) {
        let found = self
            .rows
            .iter()
            .position(|row| self.codes.iter().all(|at| row.variables[*at] == variables[*at]));
        let index = found.unwrap_or(self.rows.len());
        if found.is_none() {
            let variables = variables.iter().map(|text| (*text).into()).collect();
            self.rows.push(Row { variables, count: 0, members: Vec::new() });
        }

        let row = &mut self.rows[index];
        for (common, own) in row.variables.iter_mut().zip(variables) {
            if common != own {
                WILDCARD.clone_into(common);
            }
        }
        row.count = row.count.saturating_add(count);

        // The members may grow to twice their limit, so that they are not sorted for each job.
        row.members.extend(members);
        if row.members.len() / 2 > self.max_members {
            row.keep_smallest(self.max_members);
        }
    }

    fn into_rows(mut self) -> Vec<ReasonGroup<T>> {
        for position in self.codes.clone() {
            if !self.is_code(position) {
                self.merge_at(position);
            }
        }

        let mut groups = Vec::new();
        for mut row in self.rows {
            row.keep_smallest(self.max_members);
            let template =
                Template { fixed: borrowed(&self.fixed), variables: borrowed(&row.variables) };
            groups.push(ReasonGroup {
                reason: template.text(),
                count: row.count,
                members: row.members,
            });
        }
        groups
    }

    /// Notes that a variable is no code, and merges the rows that only it has told apart.
    fn merge_at(&mut self, position: usize) {
        self.codes.retain(|other| *other != position);
        for row in std::mem::take(&mut self.rows) {
            self.add_to_row(&borrowed(&row.variables), row.count, row.members);
        }
    }

    fn least_likely_code(&self) -> Option<usize> {
        let varying = self.codes.iter().copied().filter(|at| self.values(*at).len() > 1);
        varying.max_by_key(|at| (self.kind(*at), self.values(*at).len()))
    }

    fn is_code(&self, position: usize) -> bool {
        // A row with a wildcard here would match the jobs of the other rows.
        let values = self.values(position);
        if values.contains(WILDCARD) {
            return false;
        }

        match self.kind(position) {
            Kind::LabelledNumber => true,
            Kind::Number => {
                values.len() <= MAX_VALUES && self.count() >= values.len() * MIN_REPEATS
            }
            Kind::Text => false,
        }
    }

    fn kind(&self, position: usize) -> Kind {
        let numbers = self.values(position).into_iter().filter(|value| is_number(value));
        let Some(shortest) = numbers.map(str::len).min() else {
            return Kind::Text;
        };

        let before = self.fixed[position].to_lowercase();
        let before = before.trim_end_matches(|char: char| !char.is_alphabetic());
        if shortest <= MAX_LABELLED_LEN && LABELS.iter().any(|label| before.ends_with(label)) {
            Kind::LabelledNumber
        } else {
            Kind::Number
        }
    }

    fn values(&self, position: usize) -> BTreeSet<&str> {
        self.rows.iter().map(|row| row.variables[position].as_str()).collect()
    }

    fn count(&self) -> usize {
        self.rows.iter().map(|row| row.count).fold(0, usize::saturating_add)
    }
}

impl<T: Ord> Row<T> {
    fn keep_smallest(&mut self, most: usize) {
        self.members.sort();
        self.members.truncate(most);
    }
}

/// Joins the fixed texts with a byte that UTF-8 never has.
fn key_of(template: &Template<'_>) -> Vec<u8> {
    let mut key = Vec::with_capacity(template.fixed.iter().map(|text| text.len() + 1).sum());
    for text in &template.fixed {
        key.extend_from_slice(text.as_bytes());
        key.push(0xff);
    }
    key
}

/// Returns whether a variable looks like `503`, `5.1.1`, `ORA-00060` or `0xc5`, and not like `30ms` or `7.png`.
fn is_number(value: &str) -> bool {
    let has_digit = value.contains(char::is_numeric);
    let has_word = value.contains(char::is_lowercase) && !value.starts_with("0x");
    value.len() <= MAX_CODE_LEN && has_digit && !has_word
}

fn borrowed(texts: &[String]) -> Vec<&str> {
    texts.iter().map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reasons::reason_matches;

    /// Returns the rows of so many jobs, and checks that each row matches as many jobs as it counts.
    fn rows(jobs: usize, reason: impl FnMut(usize) -> String) -> Vec<String> {
        let reasons: Vec<_> = (0..jobs).map(reason).collect();
        let mut counter = ReasonCounter::new(50, 1);
        for reason in &reasons {
            counter.add(reason, 1, [()]);
        }

        let mut rows = Vec::new();
        for row in counter.into_rows(50) {
            let matching = reasons.iter().filter(|reason| reason_matches(&row.reason, reason));
            assert_eq!(matching.count(), row.count, "{}", row.reason);
            rows.push(format!("{} x {}", row.count, row.reason));
        }
        rows
    }

    #[test]
    fn codes_tell_reasons_apart_and_ids_do_not() {
        let late_code = rows(201, |job| format!("order {job} got {}", [401, 503][job / 200]));
        assert_eq!(late_code, ["200 x order <*> got 401", "1 x order 200 got 503"]);

        assert_eq!(
            rows(2, |job| format!("exit code {job}")),
            ["1 x exit code 0", "1 x exit code 1"]
        );
        assert_eq!(rows(3, |job| format!("order {job}")), ["3 x order <*>"]);
        assert_eq!(rows(500, |job| format!("error {job}")), ["500 x error <*>"]);
    }

    #[test]
    fn a_wildcard_in_a_reason_makes_no_rows_overlap() {
        assert_eq!(
            rows(20, |job| ["status <*>", "status 503"][job % 2].into()),
            ["20 x status <*>"]
        );
    }

    #[test]
    fn a_reason_matches_its_row_although_wildcards_make_a_quotation_short() {
        assert_eq!(rows(2, |job| format!("bad 'key {job:0300}'")), ["2 x bad 'key <*>'"]);
    }

    #[test]
    fn the_rows_of_any_reasons_match_what_they_count() {
        let pieces = ["code ", "Ab", "7", "8", " ", ": ", "=", ".", "'", "\"", "<*>", "\n"];
        let mut random = fastrand::Rng::with_seed(1);
        for len in 1..8 {
            rows(1000, |_| (0..len).filter_map(|_| random.choice(pieces)).collect());
        }
    }
}
