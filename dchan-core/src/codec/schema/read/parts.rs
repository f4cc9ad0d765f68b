//! Reads the contents of lists, maps and structs.

use serde::{
    Deserialize,
    de::{DeserializeSeed, MapAccess, SeqAccess, Visitor, value::U64Deserializer},
};

use super::{At, Entries, Input, Items, Key, Misfit, Part, key::Name, misfit, value::Value};
use crate::codec::{MAX_PREALLOCATED_ELEMENTS, schema::Leaf};

impl<'de> Input<'de> {
    /// Reads a list or a tuple.
    pub(super) fn items<V: Visitor<'de>>(
        &mut self,
        items: Items<'de>,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.enter()?;
        let mut list = List { input: self, items };
        let result = visitor.visit_seq(&mut list)?;
        // Elements have no names, so the receiver cannot tell which of them are new.
        if list.input.next_item(&mut list.items)?.is_some() {
            return misfit("it has more elements than the type here");
        }
        Ok(result)
    }

    /// Reads a map or struct. If `wanted` is not empty, a message with any fields must have at least one of these.
    /// Otherwise, a struct whose fields all have defaults would accept any other struct.
    pub(super) fn entries<V: Visitor<'de>>(
        &mut self,
        entries: Entries<'de>,
        wanted: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.read_map(entries, wanted, None, visitor)
    }

    /// Reads a struct. A field whose name is not in `known` is passed to the receiver by its index.
    pub(super) fn indexed_fields<V: Visitor<'de>>(
        &mut self,
        entries: Entries<'de>,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.read_map(entries, &[], Some(Indices { known, next: 0 }), visitor)
    }

    fn read_map<V: Visitor<'de>>(
        &mut self,
        entries: Entries<'de>,
        wanted: &'static [&'static str],
        indices: Option<Indices>,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.enter()?;
        let has_wanted = wanted.is_empty();
        let (value, field, has_any) = Default::default();
        let mut map =
            Map { input: self, entries, value, field, wanted, has_wanted, has_any, indices };
        let result = visitor.visit_map(&mut map)?;
        if map.input.next_key(&mut map.entries)?.is_some() {
            return misfit("it has more entries than the type here");
        }
        if map.has_any && !map.has_wanted {
            return misfit("the two types have no field in common");
        }
        Ok(result)
    }
}

struct List<'a, 'de> {
    input: &'a mut Input<'de>,
    items: Items<'de>,
}

impl<'de> SeqAccess<'de> for &mut List<'_, 'de> {
    type Error = Misfit;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Misfit> {
        let field = match &self.items {
            Items::Fields([(name, _), ..]) => name,
            _ => "",
        };
        let Some(part) = self.input.next_item(&mut self.items)? else {
            return Ok(None);
        };
        let depth = self.input.depth;
        let value = seed.deserialize(Value { input: self.input, part });
        self.input.leave(depth);
        value
            .map(Some)
            .map_err(|why| if field.is_empty() { why } else { why.within(field) })
    }

    fn size_hint(&self) -> Option<usize> {
        match self.items {
            Items::Same(_, left) | Items::Pairs(_, left) => {
                Some(left.min(MAX_PREALLOCATED_ELEMENTS))
            }
            Items::Pair(..) => Some(2),
            Items::Each(items) => Some(items.len()),
            Items::Fields(items) => Some(items.len()),
            Items::Named | Items::Ended => None,
        }
    }
}

struct Map<'a, 'de> {
    input: &'a mut Input<'de>,
    entries: Entries<'de>,
    /// Where the value of the last key is described.
    value: Option<At>,
    /// The last key, if it was a name.
    field: &'de str,
    wanted: &'static [&'static str],
    has_wanted: bool,
    has_any: bool,
    indices: Option<Indices>,
}

/// Counts the fields of a struct whose unknown names are replaced by their indices.
struct Indices {
    known: &'static [&'static str],
    next: u64,
}

impl<'de> MapAccess<'de> for &mut Map<'_, 'de> {
    type Error = Misfit;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Misfit> {
        let name = match self.input.next_key(&mut self.entries)? {
            None => return Ok(None),
            Some(Key::Field(name, at)) => {
                self.value = Some(at);
                name
            }
            Some(Key::Value(Part::Leaf(Leaf::Str), at)) => {
                self.value = Some(at);
                <&str>::deserialize(&mut self.input.bytes)?
            }
            Some(Key::Value(part, at)) => {
                self.value = Some(at);
                let depth = self.input.depth;
                let key = seed.deserialize(Value { input: self.input, part });
                self.input.leave(depth);
                return key.map(Some);
            }
        };
        self.field = name;
        self.has_any = true;
        self.has_wanted = self.has_wanted || self.wanted.contains(&name);
        if let Some(Indices { known, next }) = &mut self.indices {
            *next += 1;
            if !known.contains(&name) {
                return seed.deserialize(U64Deserializer::new(*next - 1)).map(Some);
            }
        }
        seed.deserialize(Name { name, is_plain: &mut self.input.is_plain }).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Misfit> {
        let Some(at) = self.value.take() else {
            return misfit("a value was read before its key");
        };
        let depth = self.input.depth;
        let value = seed.deserialize(self.input.open(at)?);
        self.input.leave(depth);
        value.map_err(|why| {
            if self.field.is_empty() {
                why
            } else {
                why.within(self.field)
            }
        })
    }

    fn size_hint(&self) -> Option<usize> {
        match self.entries {
            Entries::Same(_, left) => Some(left.min(MAX_PREALLOCATED_ELEMENTS)),
            Entries::Fields(_, fields) => Some(fields.len()),
            Entries::NamedMap | Entries::NamedFields(_) | Entries::Ended => None,
        }
    }
}
