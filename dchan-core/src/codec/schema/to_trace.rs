//! Derives the [type trace](crate::codec::trace) of a message from its schema, for nodes of version 0.1 and 0.2.
//!
//! A type trace is a series of *tokens*, one for each value in the message: its `Kind`, and for a struct or a variant
//! the names. `Input` reads each value in two calls: `begin_part` or `next_item` reads its header and returns a `Part`,
//! and the content must then be read or skipped.

use serde::de::IgnoredAny;

use super::{
    Id, Leaf, MESSAGE_TYPE, Schema,
    read::{Entries, Input, Items, Key, Misfit, Part, TypeRef},
};
use crate::codec::{
    erased::Walk,
    trace::{Kind, MAX_COMPARED_ELEMENTS, MAX_TRACE_BYTES, put_name},
};

/// Returns the same type trace that [`trace`](crate::codec::trace::trace) would record from the value. It ends early if
/// the message does not conform to the schema.
pub(super) fn trace_of(schema: &Schema, message: &[u8]) -> Vec<u8> {
    let walk = Walk::default();
    let mut input = Input::new(schema, message, &walk);

    let mut trace = Trace(Vec::new());
    let recorded = trace.put_value(&mut input, TypeRef::Id(MESSAGE_TYPE));
    // Without `Last`, the receiver takes the type trace for truncated, and compares only what it has.
    if recorded.is_ok() && trace.0.len() < MAX_TRACE_BYTES {
        trace.0.push(Kind::Last as u8);
    }
    trace.0
}

/// A type trace that is being written.
struct Trace(Vec<u8>);

impl Trace {
    /// Appends a kind and its name, if any. Fails if the type trace is full.
    fn put(&mut self, kind: Kind, name: Option<&str>) -> Result<(), Misfit> {
        let start = self.0.len();
        self.0.push(kind as u8);
        if let Some(name) = name {
            put_name(&mut self.0, name);
        }
        self.undo_if_full(start)
    }

    /// Appends the header of a struct: its name, and the number and names of its fields.
    fn put_struct_header(&mut self, name: &str, fields: &[(String, Id)]) -> Result<(), Misfit> {
        let start = self.0.len();
        self.put(Kind::Struct, Some(name))?;

        // The number of fields has one byte.
        let count = fields.len().min(u8::MAX.into());
        self.0.push(count as u8);
        for (field, _) in &fields[..count] {
            put_name(&mut self.0, field);
        }
        self.undo_if_full(start)
    }

    /// If the type trace has reached the size limit, removes the token that begins at `start`, and fails.
    fn undo_if_full(&mut self, start: usize) -> Result<(), Misfit> {
        if self.0.len() < MAX_TRACE_BYTES {
            return Ok(());
        }
        self.0.truncate(start);
        Err(Misfit("the trace is full".into()))
    }

    /// Reads the next value, and appends its tokens.
    fn put_value(&mut self, input: &mut Input<'_>, type_ref: TypeRef) -> Result<(), Misfit> {
        let part = input.begin_part(type_ref)?;
        self.put_part(input, part)
    }

    /// Reads the rest of a value whose header has been read, and appends its tokens.
    fn put_part<'de>(&mut self, input: &mut Input<'de>, part: Part<'de>) -> Result<(), Misfit> {
        let outer = input.enter()?;
        match part {
            Part::Leaf(leaf) => {
                if let Some(kind) = kind_of(leaf) {
                    self.put(kind, None)?;
                }
                input.read_leaf(leaf, IgnoredAny)?;
            }
            Part::None => self.put(Kind::Option, None)?,
            Part::Some(content) => {
                self.put(Kind::Option, None)?;
                self.put_value(input, content)?;
            }
            Part::Variant { name, content, .. } => {
                self.put(Kind::Variant, Some(name))?;
                self.put_value(input, content)?;
            }
            Part::Items(items) => self.put_items(input, items)?,
            Part::Entries(entries) => self.put_entries(input, entries)?,
        }
        input.leave(outer);
        Ok(())
    }

    /// Appends a list or a tuple. Of a tuple, a type trace has all fields, but neither a kind nor an end.
    fn put_items<'de>(
        &mut self,
        input: &mut Input<'de>,
        mut items: Items<'de>,
    ) -> Result<(), Misfit> {
        let is_list = matches!(items, Items::List(..));
        if is_list {
            self.put(Kind::List, None)?;
        }

        let mut count = 0;
        while let Some(item) = input.next_item(&mut items)? {
            count += 1;
            if is_list && count > MAX_COMPARED_ELEMENTS {
                input.skip(item)?;
            } else {
                self.put_part(input, item)?;
            }
        }

        if is_list {
            self.put(Kind::End, None)?;
        }
        Ok(())
    }

    /// Appends a struct, or a map as a list of its keys and values.
    fn put_entries<'de>(
        &mut self,
        input: &mut Input<'de>,
        mut entries: Entries<'de>,
    ) -> Result<(), Misfit> {
        let is_map = matches!(entries, Entries::Map(..));
        if let Entries::Fields(name, fields) = entries {
            self.put_struct_header(name, fields)?;
        } else {
            self.put(Kind::List, None)?;
        }

        let mut count = 0;
        while let Some(key) = input.next_key(&mut entries)? {
            count += 1;
            match key {
                Key::Field(_, value) => self.put_value(input, value)?,
                Key::Value(key, value) if is_map && count > MAX_COMPARED_ELEMENTS => {
                    input.skip(key)?;
                    input.skip_value(value)?;
                }
                Key::Value(key, value) => {
                    self.put_part(input, key)?;
                    self.put_value(input, value)?;
                }
            }
        }

        if is_map {
            self.put(Kind::End, None)?;
        }
        Ok(())
    }
}

/// Returns the kind of a primitive value in a type trace. A unit has none, because it has no bytes.
fn kind_of(leaf: Leaf) -> Option<Kind> {
    Some(match leaf {
        Leaf::Unit => return None,
        Leaf::Bool => Kind::Bool,
        Leaf::I8 | Leaf::U8 => Kind::Byte,
        Leaf::I16 | Leaf::I32 | Leaf::I64 | Leaf::I128 => Kind::Signed,
        Leaf::U16 | Leaf::U32 | Leaf::U64 | Leaf::U128 => Kind::Unsigned,
        Leaf::F32 => Kind::F32,
        Leaf::F64 => Kind::F64,
        Leaf::Char | Leaf::Str | Leaf::Bytes => Kind::Text,
    })
}
