//! Puts the names of nodes beside their addresses in the texts of problems.
//!
//! This is done to the finished texts, because some of them come from other nodes, which know only addresses.

use std::collections::BTreeMap;

use super::{Trouble, gather::Known, parts::Parts};
use crate::node_name::{check_node_name, name_with_addr};

/// The name for each address.
#[derive(Debug, Default)]
pub(super) struct Names(BTreeMap<String, String>);

impl Names {
    pub(super) fn update(&mut self, known: &Known, parts: &Parts<'_>) {
        // A founder that has shut down is in no view and no report, but is still missed.
        self.0
            .retain(|addr, _| parts.founders.iter().any(|founder| founder.addr.as_str() == addr));

        for loss in parts.nodes.iter().flat_map(|(_, report)| &report.losses) {
            if check_node_name(&loss.name).is_ok() {
                self.0.insert(loss.addr.clone(), loss.name.clone());
            }
        }
        for node in known.nodes.values() {
            self.0.insert(node.addr.clone(), node.name.clone());
        }
    }

    pub(super) fn add_to(&self, trouble: &mut Trouble) {
        for text in [&mut trouble.what, &mut trouble.why, &mut trouble.todo] {
            *text = self.named(text);
        }
    }

    fn named(&self, text: &str) -> String {
        // Quoted errors and commands must stay as they are.
        let (prose, rest) = text.split_at(text.find(['“', '`']).unwrap_or(text.len()));

        let mut named = String::new();
        for piece in prose.split_inclusive(' ') {
            let word = piece.trim_end_matches([' ', ',', '.', ':', ';']);
            let name = self.0.get(word).map_or("", String::as_str);
            named += &name_with_addr(name, word);
            named += &piece[word.len()..];
        }
        named + rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_addresses_outside_of_quotes_get_names() {
        let names = Names([("a:1".into(), "web".into()), ("b:1".into(), String::new())].into());
        assert_eq!(names.named("a:1, a:10, b:1 and a:1."), "web (a:1), a:10, b:1 and web (a:1).");
        assert_eq!(names.named("a:1 says “no a:1 here”"), "web (a:1) says “no a:1 here”");
        assert_eq!(names.named("Run `add a:1 now`."), "Run `add a:1 now`.");
    }
}
