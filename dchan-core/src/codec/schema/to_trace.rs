//! Derives the [type trace](crate::codec::trace) of a message from its schema, for nodes of version 0.1 and 0.2.

use serde::de::IgnoredAny;

use super::{
    Leaf, Schema,
    read::{At, Entries, Input, Items, Key, Misfit, Part},
};
use crate::codec::{
    erased::Walk,
    trace::{Kind, MAX_COMPARED_ELEMENTS, MAX_TRACE_BYTES, put_name},
};

/// Returns the same type trace that [`trace`](crate::codec::trace::trace) would record from the value. It ends early if
/// the message does not conform to the schema.
pub(super) fn trace_of(schema: &Schema, message: &[u8]) -> Vec<u8> {
    let (walk, mut trace) = (Walk::default(), Trace(Vec::new()));
    let mut input = Input::new(schema, message, &walk);
    if trace.put_at(&mut input, At::Id(0)).is_ok() && trace.0.len() < MAX_TRACE_BYTES {
        trace.0.push(Kind::Last as u8);
    }
    trace.0
}

struct Trace(Vec<u8>);

impl Trace {
    /// Appends a kind and its name, if any. Fails if the type trace is full.
    fn put(&mut self, kind: Kind, name: Option<&str>) -> Result<(), Misfit> {
        let len = self.0.len();
        self.0.push(kind as u8);
        name.inspect(|name| put_name(&mut self.0, name));
        self.check(len)
    }

    /// Truncates the type trace to `len` bytes and fails if it has reached the size limit.
    fn check(&mut self, len: usize) -> Result<(), Misfit> {
        if self.0.len() < MAX_TRACE_BYTES {
            return Ok(());
        }
        self.0.truncate(len);
        Err(Misfit("the trace is full".into()))
    }

    fn put_at(&mut self, input: &mut Input<'_>, at: At) -> Result<(), Misfit> {
        let part = input.part(at)?;
        self.put_part(input, part)
    }

    fn put_part<'de>(&mut self, input: &mut Input<'de>, part: Part<'de>) -> Result<(), Misfit> {
        let outer = input.enter()?;
        match part {
            Part::Leaf(leaf) => {
                kind_of(leaf).map_or(Ok(()), |kind| self.put(kind, None))?;
                input.leaf(leaf, IgnoredAny)?;
            }
            Part::None => self.put(Kind::Option, None)?,
            Part::Some(at) => {
                self.put(Kind::Option, None)?;
                self.put_at(input, at)?;
            }
            Part::Variant { name, content, .. } => {
                self.put(Kind::Variant, Some(name))?;
                self.put_at(input, content)?;
            }
            Part::Items(items) => self.put_items(input, items)?,
            Part::Entries(entries) => self.put_entries(input, entries)?,
        }
        input.leave(outer);
        Ok(())
    }

    fn put_items<'de>(
        &mut self,
        input: &mut Input<'de>,
        mut items: Items<'de>,
    ) -> Result<(), Misfit> {
        let is_list = matches!(items, Items::Same(..));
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
        if is_list { self.put(Kind::End, None) } else { Ok(()) }
    }

    fn put_entries<'de>(
        &mut self,
        input: &mut Input<'de>,
        mut entries: Entries<'de>,
    ) -> Result<(), Misfit> {
        let is_map = matches!(entries, Entries::Same(..));
        if let Entries::Fields(name, fields) = entries {
            let len = self.0.len();
            self.put(Kind::Struct, Some(name))?;
            let fields = &fields[..fields.len().min(u8::MAX.into())];
            self.0.push(fields.len() as u8);
            fields.iter().for_each(|(name, _)| put_name(&mut self.0, name));
            self.check(len)?;
        } else {
            self.put(Kind::List, None)?;
        }
        let mut count = 0;
        while let Some(key) = input.next_key(&mut entries)? {
            count += 1;
            let (key, value) = match key {
                Key::Field(_, value) => (None, value),
                Key::Value(key, value) => (Some(key), value),
            };
            if is_map && count > MAX_COMPARED_ELEMENTS {
                key.map_or(Ok(()), |key| input.skip(key))?;
                input.skip_at(value)?;
            } else {
                key.map_or(Ok(()), |key| self.put_part(input, key))?;
                self.put_at(input, value)?;
            }
        }
        if is_map { self.put(Kind::End, None) } else { Ok(()) }
    }
}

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
