//! Matches the parts of a value by position when their names do not match.
//!
//! A renamed field is indistinguishable from a field that was replaced by another of the same kind. Each match by
//! position is therefore described, so that the receiving node can log a warning.

use serde::de::Visitor;

use super::{Entries, Input, Items, Misfit, misfit, misfit::MAX_SHOWN_NAME_CHARS};
use crate::codec::schema::{Id, Node};

/// The maximum number of matches described per message.
const MAX_DESCRIBED_MATCHES: usize = 8;

/// The maximum number of fields listed per struct.
const MAX_LISTED_FIELDS: usize = 8;

/// The maximum length of the combined description, in characters.
const MAX_DESCRIPTION_CHARS: usize = 400;

/// The fields of a struct at the sender.
type SentFields = [(String, Id)];

/// The matches by position in one message.
#[derive(Default)]
pub(super) struct ByPosition {
    /// Each description, keyed by the address of the schema part that it concerns. The key removes duplicates, as a
    /// list can contain the same part many times.
    described: Vec<(usize, String)>,
}

impl ByPosition {
    /// Describes all matches. `None` if there were none.
    pub(super) fn into_text(self) -> Option<String> {
        let texts: Vec<_> = self.described.into_iter().map(|(_, text)| text).collect();
        (!texts.is_empty()).then(|| texts.join("; ").chars().take(MAX_DESCRIPTION_CHARS).collect())
    }
}

impl<'de> Input<'de> {
    /// Reads a struct whose field names differ between sender and receiver. Fails unless fields with equal names have
    /// the same positions. `fields` also includes all aliases.
    pub(super) fn fields_by_position<V: Visitor<'de>>(
        &mut self,
        (name, fields): (&'static str, &'static [&'static str]),
        (there, sent): (&'de str, &'de SentFields),
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        // For a struct variant, `name` is empty because the variant name has already been compared.
        let name = if name.is_empty() { there } else { name };
        if sent.len() > fields.len() {
            return misfit("it has more fields than the type here");
        }
        let places = sent.iter().map(|(sent, _)| fields.iter().position(|field| field == sent));
        let known = places.clone().flatten().count();
        if known == 0 && name != there {
            return misfit("the two types have no field in common");
        }
        let has_aliases = fields.len() > sent.len();
        let is_in_place = if has_aliases {
            places.flatten().is_sorted_by(|a, b| a < b)
        } else {
            places.enumerate().all(|(at, place)| place.is_none_or(|place| place == at))
        };
        if !is_in_place {
            return misfit("its fields have other places here");
        }
        if known < sent.len() {
            self.on_position(sent.as_ptr().addr(), || describe((name, fields), (there, sent)));
        }
        // Only the receiver's type knows the positions of the fields after an alias. It rejects duplicate fields.
        if has_aliases {
            self.indexed_fields(Entries::Fields(there, sent), fields, visitor)
        } else {
            self.items(Items::Fields(sent), visitor)
        }
    }

    /// Reads a struct for a receiver that wants a tuple.
    pub(super) fn struct_as_tuple<V: Visitor<'de>>(
        &mut self,
        there: &str,
        sent: &'de SentFields,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.on_position(sent.as_ptr().addr(), || {
            let names: Vec<_> = sent.iter().map(|(name, _)| &name[..]).collect();
            format!(
                "`{}` has the fields {} there, and is a tuple here",
                shown(there),
                list(&names, &[])
            )
        });
        self.items(Items::Fields(sent), visitor)
    }

    /// Reads a map for a receiver that wants a list of pairs, if parts are matched by position.
    pub(super) fn map_as_list<V: Visitor<'de>>(
        &mut self,
        entries: Entries<'de>,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let (Entries::Same(of, len), Some(_)) = (entries, &self.by_position) else {
            return misfit("it is a list here, and a map or struct there");
        };
        self.on_position(0, || "a map there is a list of pairs here".into());
        self.items(Items::Pairs(of, len), visitor)
    }

    /// Reads a list of pairs for a receiver that wants a map.
    pub(super) fn list_as_map<V: Visitor<'de>>(
        &mut self,
        of: Option<Id>,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let entry = match of.and_then(|id| self.nodes.get(id as usize)) {
            None => None,
            Some(Node::Tuple(pair)) if pair.len() == 2 => Some((pair[0], pair[1])),
            Some(_) => return misfit("it is a map here, and a list there"),
        };
        self.on_position(1, || "a list of pairs there is a map here".into());
        self.entries(Entries::Same(entry, len), &[], visitor)
    }

    /// Records that sender and receiver [group](super::regroup) the parts differently.
    pub(super) fn on_regrouped(&mut self) {
        self.on_position(2, || "its parts are in other tuples or structs here than there".into());
    }

    /// Records a match by position, unless one with the same `key` was recorded before.
    fn on_position(&mut self, key: usize, describe: impl FnOnce() -> String) {
        if let Some(ByPosition { described }) = &mut self.by_position
            && described.len() < MAX_DESCRIBED_MATCHES
            && described.iter().all(|(known, _)| *known != key)
        {
            described.push((key, describe()));
        }
    }
}

fn describe((name, fields): (&str, &[&str]), (there, sent): (&str, &SentFields)) -> String {
    let sent: Vec<_> = sent.iter().map(|(name, _)| &name[..]).collect();
    let (fields, sent) = (list(fields, &sent), list(&sent, fields));
    format!("`{}` has the fields {fields} here, and `{}` {sent} there", shown(name), shown(there))
}

/// Formats a list of names. If the list is long, shows only the first few names that are not in `others`.
fn list(names: &[&str], others: &[&str]) -> String {
    let is_long = names.len() > MAX_LISTED_FIELDS;
    let listed = names.iter().filter(|name| !is_long || !others.contains(name));
    let listed: Vec<_> = listed.take(MAX_LISTED_FIELDS).map(|name| shown(name)).collect();
    format!("({}{})", listed.join(", "), if is_long { ", …" } else { "" })
}

/// Shortens and escapes a name, which a peer may have chosen.
fn shown(name: &str) -> String {
    name.escape_debug().take(MAX_SHOWN_NAME_CHARS).collect()
}
