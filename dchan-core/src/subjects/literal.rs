//! Turns any text into one part of a subject. Programs in other languages repeat the rule, so it must never change.

use sha2::{Digest, Sha256};

use crate::pattern::is_part_of_inbox;

/// The most bytes of a part. Three such parts fit into a subject.
const MAX_LEN: usize = 80;

/// Turns any text, such as the name of a user, into one literal part of a subject, a topic or a pattern.
///
/// Different texts give different parts. A part has 1 to 80 bytes, needs no escaping in a URL, and never makes a subject
/// an [inbox](super::Subjects::inbox). The publisher and the subscriber must both call this.
///
/// ```
/// use dchan_core::subjects::literal_part;
///
/// assert_eq!(literal_part("room-42"), "room-42");
/// assert_eq!(literal_part("*"), "~2A");
///
/// let pattern = format!("user.{}.>", literal_part("ann@example.com"));
/// assert_eq!(pattern, "user.ann~40example~2Ecom.>");
/// ```
///
/// The rule is the same in all releases:
///
/// 1. ASCII letters, digits, `-` and `_` stay. Each other byte of the UTF-8 becomes `~` and two upper-case hexadecimal
///    digits.
/// 2. If the result is empty, `inbox`, or 32 lower-case hexadecimal digits, `~` is appended.
/// 3. If it has more than 80 bytes, the part is `~~` and the SHA-256 of the text, in lower-case hexadecimal digits.
#[doc(alias = "escape", alias = "quote")]
pub fn literal_part(text: &str) -> String {
    let mut part = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_') {
            part.push(byte.into());
        } else {
            // In a URL, `%2A` would turn into `*` again.
            part.push_str(&format!("~{byte:02X}"));
        }

        if part.len() > MAX_LEN {
            return hashed(text);
        }
    }

    // Two digits follow the `~` of a byte, so no other text gives a part that ends with `~`, or begins with `~~`.
    if part.is_empty() || is_part_of_inbox(&part) {
        part.push('~');
    }
    part
}

fn hashed(text: &str) -> String {
    let mut part = String::from("~~");
    for byte in Sha256::digest(text) {
        part.push_str(&format!("{byte:02x}"));
    }
    part
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::pattern::{check_pattern, check_subject, is_inbox};

    const ID: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn the_rule_stays_the_same() {
        for (text, part) in [
            ("Ann_Lee-7", "Ann_Lee-7"),
            ("ann@example.com", "ann~40example~2Ecom"),
            (" +/#>*\n%", "~20~2B~2F~23~3E~2A~0A~25"),
            ("~2A", "~7E2A"),
            ("Änn", "~C3~84nn"),
            ("", "~"),
            ("inbox", "inbox~"),
            (ID, "0123456789abcdef0123456789abcdef~"),
            (&ID.to_uppercase(), &ID.to_uppercase()),
            (&"a".repeat(80), &"a".repeat(80)),
            (&"a".repeat(81), "~~8c48280d57fb88f161adf34d9f597d93ca32b7edfcd23b2afe64c3789b3f7855"),
            (&".".repeat(27), "~~f8f2427665aa516d47807570735aeddcbc4f4ce465a7b2a9eb2e9b97018189d2"),
        ] {
            assert_eq!(literal_part(text), part, "{text:?}");
        }
    }

    fn text() -> impl Strategy<Value = String> {
        let pieces = &["~", "2A", "*", ">", ".", "+", "/", "#", " ", "\0", "ü", "inbox", ID][..];
        let awkward = vec(select(pieces), 0..5).prop_map(|pieces| pieces.concat());
        prop_oneof![3 => awkward, 1 => any::<String>()]
    }

    proptest! {
        #[test]
        fn parts_make_a_subject_that_is_its_own_pattern_and_no_inbox(texts in vec(text(), 1..=3)) {
            let parts: Vec<String> = texts.iter().map(|text| literal_part(text)).collect();
            let subject = parts.join(".");

            prop_assert_eq!(subject.split('.').count(), texts.len());
            prop_assert_eq!(check_subject(&subject), Ok(()));
            prop_assert_eq!(check_pattern(&subject), Ok(()));

            let behind_inbox = format!("inbox.{subject}");
            let before_id = format!("{subject}.{ID}");
            prop_assert!(!is_inbox(&behind_inbox) && !is_inbox(&before_id));
        }

        #[test]
        fn different_texts_give_different_parts(mut texts in vec(text(), 0..50)) {
            // A user may also choose the part of another as a name.
            let parts: Vec<String> = texts.iter().map(|text| literal_part(text)).collect();
            texts.extend(parts);

            let mut text_of_part = HashMap::new();
            for text in &texts {
                let first = *text_of_part.entry(literal_part(text)).or_insert(text);
                prop_assert_eq!(first, text);
            }
        }
    }
}
