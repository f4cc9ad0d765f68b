//! Reads the contents of lists, maps and structs.
//!
//! `read_items` and `read_entries` enter a level of nesting and do not leave it. Instead, whoever reads several values
//! in a row, as `List` and `Map` do, restores the depth after each of them.

use serde::{
    Deserialize,
    de::{DeserializeSeed, MapAccess, SeqAccess, Visitor},
};

use super::{Entries, Input, Items, Key, Misfit, Part, TypeRef, key::Name, misfit};
use crate::codec::{MAX_PREALLOCATED_ELEMENTS, schema::Leaf};

impl<'de> Input<'de> {
    /// Reads a list or a tuple.
    pub(super) fn read_items<V: Visitor<'de>>(
        &mut self,
        items: Items<'de>,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.enter()?;
        let mut list = List { input: self, items };
        let result = visitor.visit_seq(&mut list)?;

        // Elements have no names, so the receiver cannot tell which of them are new.
        if list.input.next_item(&mut list.items)? {
            return misfit("it has more elements than the type here");
        }
        Ok(result)
    }

    /// Reads a map or struct. If `wanted` is not empty, a message with any fields must have at least one of these.
    /// Otherwise, a struct whose fields all have defaults would accept any other struct.
    pub(super) fn read_entries<V: Visitor<'de>>(
        &mut self,
        entries: Entries<'de>,
        wanted: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        self.enter()?;
        let mut map = Map {
            input: self,
            entries,
            value_type: None,
            field: "",
            wanted,
            has_wanted: wanted.is_empty(),
            has_names: false,
        };
        let result = visitor.visit_map(&mut map)?;

        if map.input.next_key(&mut map.entries)?.is_some() {
            return misfit("it has more entries than the type here");
        }
        if map.has_names && !map.has_wanted {
            return misfit("the two types have no field in common");
        }
        Ok(result)
    }
}

/// Presents the elements of a list or tuple, or the fields of a struct in their order, to the receiver's type.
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
        // An error names the field in which it occurred. `next_item` removes that name from `items`.
        let field = match &self.items {
            Items::Fields([(name, _), ..]) => name.as_str(),
            _ => "",
        };
        if !self.input.next_item(&mut self.items)? {
            return Ok(None);
        }

        let depth = self.input.depth;
        let value = seed.deserialize(&mut *self.input);
        self.input.leave(depth);
        value.map(Some).map_err(|why| why.within(field))
    }

    fn size_hint(&self) -> Option<usize> {
        match self.items {
            Items::List(_, left) => Some(left.min(MAX_PREALLOCATED_ELEMENTS)),
            Items::Tuple(items) => Some(items.len()),
            Items::Fields(items) => Some(items.len()),
            Items::Named | Items::Ended => None,
        }
    }
}

/// Presents the entries of a map, or the fields of a struct by their names, to the receiver's type.
struct Map<'a, 'de> {
    input: &'a mut Input<'de>,
    entries: Entries<'de>,
    /// The type of the value that belongs to the last key, until that value is read.
    value_type: Option<TypeRef>,
    /// The last key that was a name, for errors.
    field: &'de str,
    /// The names of which the message must have at least one. Empty if any names will do.
    wanted: &'static [&'static str],
    /// One of `wanted` has occurred, or none is needed.
    has_wanted: bool,
    /// A key was a name.
    has_names: bool,
}

impl<'de> MapAccess<'de> for &mut Map<'_, 'de> {
    type Error = Misfit;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Misfit> {
        // The names of fields and the string keys of maps are treated alike, so that structs and maps are compatible.
        let name = match self.input.next_key(&mut self.entries)? {
            None => return Ok(None),
            Some(Key::Field(name, value_type)) => {
                self.value_type = Some(value_type);
                name
            }
            Some(Key::Value(value_type)) if matches!(self.input.part, Part::Leaf(Leaf::Str)) => {
                self.value_type = Some(value_type);
                <&str>::deserialize(&mut self.input.bytes)?
            }
            Some(Key::Value(value_type)) => {
                self.value_type = Some(value_type);
                let depth = self.input.depth;
                let key = seed.deserialize(&mut *self.input);
                self.input.leave(depth);
                return key.map(Some);
            }
        };

        self.field = name;
        self.has_names = true;
        self.has_wanted = self.has_wanted || self.wanted.contains(&name);

        seed.deserialize(Name { name, is_plain: &mut self.input.is_plain }).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Misfit> {
        let Some(value_type) = self.value_type.take() else {
            return misfit("a value was read before its key");
        };

        let depth = self.input.depth;
        let value = self.input.open(value_type)?;
        let decoded = seed.deserialize(value);
        self.input.leave(depth);
        decoded.map_err(|why| why.within(self.field))
    }

    fn size_hint(&self) -> Option<usize> {
        match self.entries {
            Entries::Map(_, left) => Some(left.min(MAX_PREALLOCATED_ELEMENTS)),
            Entries::Fields(_, fields) => Some(fields.len()),
            Entries::NamedMap | Entries::NamedFields(_) | Entries::Ended => None,
        }
    }
}
