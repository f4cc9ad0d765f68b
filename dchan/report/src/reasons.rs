//! Groups failure reasons that differ only in names and numbers (log template extraction).
//!
//! A reason is split into fixed text and *variables*. Reasons with the same fixed text are a group, which is shown with
//! `<*>` for each variable that differs within it. These are variables:
//!
//! - text in quotes;
//! - a word with a digit, or with `/`, `\`, `@` or `.` in it: a number, an id, a path or an address;
//! - a word after `=`, or alone between colons, as in `cat: NAME: No such file`;
//! - a capitalized word after a word in lower case, as in `user Alice`.

use std::collections::BTreeMap;

/// Stands for a variable that differs within a group.
pub(crate) const WILDCARD: &str = "<*>";
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('`', '`'), ('“', '”'), ('‘', '’')];

/// Failures with the same fixed text.
pub struct ReasonGroup<T> {
    /// The common reason, with `<*>` where the members differ.
    pub reason: String,
    /// The number of failures that the members stand for.
    pub count: usize,
    /// The members, in their original order.
    pub members: Vec<T>,
}

/// A reason that is split at its variables. Fixed text comes before and after each variable.
pub(crate) struct Template<'a> {
    pub(crate) fixed: Vec<&'a str>,
    pub(crate) variables: Vec<&'a str>,
}

/// A group while its members are collected.
struct PartialGroup<'a, T> {
    /// The variables that all members share, with [`WILDCARD`] where they differ.
    variables: Vec<&'a str>,
    count: usize,
    members: Vec<T>,
}

/// Groups members, each with its reason and the number of failures that it stands for. The largest group comes first.
/// The reason of a group can be grouped again.
///
/// Unlike a [`ReasonCounter`](crate::reason_counter::ReasonCounter), this suits attempts, whose reasons repeat ids.
pub fn group_reasons<'a, T>(
    all: impl IntoIterator<Item = (&'a str, usize, T)>,
) -> Vec<ReasonGroup<T>> {
    let mut by_fixed_text = BTreeMap::<Vec<&str>, PartialGroup<'_, T>>::new();
    for (reason, count, member) in all {
        let Template { fixed, variables } = Template::of(reason);
        let group = by_fixed_text.entry(fixed).or_insert_with(|| PartialGroup {
            variables: variables.clone(),
            count: 0,
            members: Vec::new(),
        });

        for (common, own) in group.variables.iter_mut().zip(variables) {
            if *common != own {
                *common = WILDCARD;
            }
        }
        group.count = group.count.saturating_add(count);
        group.members.push(member);
    }

    let mut groups = Vec::new();
    for (fixed, PartialGroup { variables, count, members }) in by_fixed_text {
        let reason = Template { fixed, variables }.text();
        groups.push(ReasonGroup { reason, count, members });
    }
    groups.sort_by_key(|group| std::cmp::Reverse(group.count));
    groups
}

/// Returns whether two reasons belong to the same group.
pub fn are_reasons_alike(a: &str, b: &str) -> bool {
    Template::of(a).fixed == Template::of(b).fixed
}

/// Returns whether a reason equals `pattern`, in which `<*>` stands for any variable.
pub fn reason_matches(pattern: &str, reason: &str) -> bool {
    let Some((start, _)) = pattern.split_once(WILDCARD) else {
        return pattern == reason;
    };
    if !reason.starts_with(start) {
        return false;
    }

    // Only the reason is split. Wildcards change the length of a text, so the pattern may have other quotations.
    let Template { fixed, variables } = Template::of(reason);
    let Some(mut rest) = pattern.strip_prefix(fixed[0]) else {
        return false;
    };
    for (variable, following) in variables.into_iter().zip(&fixed[1..]) {
        let mut forms = [variable, WILDCARD].into_iter();
        match forms.find_map(|form| rest.strip_prefix(form)?.strip_prefix(following)) {
            Some(after) => rest = after,
            None => return false,
        }
    }
    rest.is_empty()
}

/// Returns whether any part of a reason equals `pattern`, in which `<*>` stands for any variable.
pub fn reason_contains(pattern: &str, reason: &str) -> bool {
    if reason.contains(pattern) {
        return true;
    }
    let Some((before, after)) = pattern.split_once(WILDCARD) else {
        return false;
    };
    // Most other reasons are ruled out without being split.
    if !pattern.split(WILDCARD).all(|piece| reason.contains(piece)) {
        return false;
    }

    let variables = Template::of(reason).ends_of_variables();
    let matches_from = |first: usize| {
        let mut at = first;
        for piece in after.split(WILDCARD) {
            match variables.get(&at) {
                Some(&end) if reason[end..].starts_with(piece) => at = end + piece.len(),
                _ => return false,
            }
        }
        true
    };
    variables
        .keys()
        .any(|&start| reason[..start].ends_with(before) && matches_from(start))
}

impl<'a> Template<'a> {
    pub(crate) fn of(reason: &'a str) -> Self {
        let mut fixed = Vec::new();
        let mut variables = Vec::new();

        // The current fixed text is `reason[start..at]`.
        let mut start = 0;
        let mut at = 0;
        while let Some(next) = reason[at..].chars().next() {
            // Nearly every second step meets a space, which begins no variable.
            if next == ' ' {
                at += 1;
                continue;
            }

            let before = &reason[start..at];
            let rest = &reason[at..];
            let word = word_at(rest);

            let variable = if is_variable(before, word, &rest[word.len()..]) {
                at..at + word.len()
            } else if let Some(len) = quoted_len(before, rest) {
                // `next` is the opening quote. Both quotes belong to the fixed text.
                let inside = at + next.len_utf8();
                inside..inside + len
            } else {
                // The fixed text grows by the word, or by one character if no word begins here.
                at += word.len().max(next.len_utf8());
                continue;
            };
            fixed.push(&reason[start..variable.start]);
            variables.push(&reason[variable.clone()]);

            start = variable.end;
            at = variable.end;
            // A variable that is no word is a quotation. Its closing quote is skipped, so that it opens no new one.
            if word.is_empty()
                && let Some(closing) = reason[at..].chars().next()
            {
                at += closing.len_utf8();
            }
        }

        fixed.push(&reason[start..]);
        Self { fixed, variables }
    }

    /// Returns where each variable ends in the reason, by where it begins.
    fn ends_of_variables(&self) -> BTreeMap<usize, usize> {
        let mut ends = BTreeMap::new();
        let mut end = 0;
        for (fixed, variable) in self.fixed.iter().zip(&self.variables) {
            let start = end + fixed.len();
            end = start + variable.len();
            ends.insert(start, end);
        }
        ends
    }

    /// Joins the fixed texts and the variables again.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        for (index, fixed) in self.fixed.iter().enumerate() {
            text.push_str(fixed);
            // No variable follows the last fixed text.
            if let Some(variable) = self.variables.get(index) {
                text.push_str(variable);
            }
        }
        text
    }
}

/// Returns the word at the start of the text, without a full stop at its end. Empty if there is none.
fn word_at(text: &str) -> &str {
    if text.starts_with(WILDCARD) {
        return WILDCARD;
    }

    let end = text.find(|char: char| {
        !char.is_alphanumeric() && !matches!(char, '_' | '-' | '.' | '/' | '\\' | '@' | '~')
    });
    let word = &text[..end.unwrap_or(text.len())];
    match word.trim_end_matches('.') {
        // Dots alone are one word, so that a long row of them is scanned only once.
        "" => word,
        trimmed => trimmed,
    }
}

/// Returns whether a word is a variable by the rules at the top of this file. `before` is the fixed text since the last
/// variable, and `after` is the rest of the reason.
fn is_variable(before: &str, word: &str, after: &str) -> bool {
    if !word.contains(char::is_alphanumeric) {
        return word == WILDCARD;
    }

    let is_number_or_path =
        word.contains(|char: char| char.is_numeric() || matches!(char, '.' | '/' | '\\' | '@'));
    let is_value = before.ends_with('=');
    let is_between_colons = before.ends_with(": ") && after.starts_with(": ");

    let mut letters = word.chars();
    let is_capitalized = letters.next().is_some_and(char::is_uppercase)
        && !letters.as_str().is_empty()
        && letters.all(char::is_lowercase);
    let follows_word =
        before.strip_suffix(' ').is_some_and(|text| text.ends_with(char::is_lowercase));
    let is_name = is_capitalized && follows_word;

    is_number_or_path || is_value || is_between_colons || is_name
}

/// Returns the length of the quoted text if `rest` starts with a quotation. An apostrophe starts none.
fn quoted_len(before: &str, rest: &str) -> Option<usize> {
    /// Limits the search for the closing quote.
    const MAX_QUOTED_CHARS: usize = 256;

    let (open, close) = QUOTES.into_iter().find(|(open, _)| rest.starts_with(*open))?;
    if before.ends_with(char::is_alphanumeric) {
        return None;
    }

    let mut inside = rest[open.len_utf8()..].char_indices().take(MAX_QUOTED_CHARS);
    inside.find(|(_, char)| *char == close).map(|(len, _)| len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(reasons: &[&str]) -> Vec<(String, usize)> {
        let groups = group_reasons(reasons.iter().map(|reason| (*reason, 1, ())));
        groups.into_iter().map(|group| (group.reason, group.count)).collect()
    }

    #[test]
    fn reasons_that_differ_in_a_name_or_number_are_one_group() {
        for [a, b, common] in [
            [
                "status 1: order 17 is gone.",
                "status 1: order 4711 is gone.",
                "status 1: order <*> is gone.",
            ],
            ["cannot open a.png", "cannot open /tmp/b", "cannot open <*>"],
            ["can't find 'a b' or ''", "can't find 'c' or 'd'", "can't find '<*>' or '<*>'"],
            ["no “ä” at 10.0.0.1:25", "no “ö” at mail.shop:25", "no “<*>” at <*>:25"],
            ["cat: ann: No such file", "cat: bob: No such file", "cat: <*>: No such file"],
            [
                "user Ann is over quota=ten",
                "user Bob is over quota=two",
                "user <*> is over quota=<*>",
            ],
        ] {
            assert_eq!(groups(&[a, b]), [(common.into(), 2)]);
            assert_eq!(groups(&[common, a]), [(common.into(), 2)], "groups of several nodes");
            assert_eq!(groups(&[a, a]), [(a.into(), 2)]);
            assert!(
                reason_matches(common, a) && reason_matches(common, b) && !reason_matches(a, b),
                "{common}"
            );
            assert!(reason_contains(common, a) && reason_contains(common, b), "{common}");
        }
        assert!(!reason_matches("status 1: order <*>", "status 2: order 17"));
    }

    #[test]
    fn a_wildcard_in_a_part_of_a_reason_stands_for_one_variable() {
        let reason = "status 1: order 17 of 'a b' is gone";
        for part in ["order <*> of", "<*> of '<*>' is", "status <*>", "17 of"] {
            assert!(reason_contains(part, reason), "{part}");
        }
        for part in ["order <*> is gone", "is <*>", "<*> of <*> is", "status <*> of"] {
            assert!(!reason_contains(part, reason), "{part}");
        }
    }

    #[test]
    fn other_reasons_stay_apart() {
        let reasons = ["no ink", "no paper", "1: Connection refused", "1: Connection reset", ""];
        assert_eq!(groups(&reasons).len(), reasons.len());
        assert_eq!(groups(&["a", "b", "b"]), [("b".into(), 2), ("a".into(), 1)]);
    }

    #[test]
    fn any_text_is_split_without_loss() {
        let pieces =
            ["a", "Ab", "7", " ", ": ", "=", ".", "'", "\"", "“", "”", "ä", "<*>", "/", "\n"];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let text: String = (0..12).filter_map(|_| random.choice(pieces)).collect();
            assert_eq!(Template::of(&text).text(), text);
        }
    }
}
