//! Decodes a message into any compatible type, using the sender's schema.

mod key;
mod misfit;
mod named;
mod parts;
mod position;
mod regroup;
mod text;
mod traced;
mod value;
mod variant;

use std::cell::Cell;

use postcard::{Deserializer as Postcard, de_flavors::Slice};
use serde::{
    Deserialize,
    de::{IgnoredAny, Visitor},
};

pub use self::misfit::Misfit;
use self::{misfit::misfit, position::ByPosition, traced::Traced, value::Value};
use super::{Id, Leaf, Node, Schema, names, text_form::TextForm};
use crate::codec::{
    MAX_DEPTH,
    erased::{self, OwnedSeed, Walk},
};

/// Each occurrence of a name costs one extra step per this many bytes. A message contains a name at most once, but the
/// receiver's type may copy it at every occurrence.
const NAME_BYTES_PER_STEP: usize = 32;

/// The findings from decoding a message with its schema.
pub(super) struct Read {
    /// Plain postcard would have made the same steps, provided that it selects the same variants.
    pub(super) is_plain: bool,
    /// The message had no `None`, empty collection or enum, so other messages of the type cannot have additional parts.
    pub(super) is_whole: bool,
    /// A struct lacks one of the receiver's fields and has a field that the receiver does not know.
    pub(super) may_be_renamed: bool,
    /// The path through the receiver's type.
    pub(super) path: u64,
    /// Describes the parts that were matched by position, if any.
    pub(super) renamed: Option<String>,
}

/// How a message is read.
#[derive(Clone, Copy)]
pub(super) enum Mode<'a> {
    /// Fields are matched by their names. The flag is set if a type with two forms, such as a uuid, meets a text.
    ByName(&'a Cell<bool>),
    /// By name, and such a type takes a text for its text form.
    ParsingTexts,
    /// Fields with unknown names are matched by their [position]. The result is valid only if it
    /// [is plain](Read::is_plain) and has the same path as plain postcard.
    ByPosition,
}

/// Reads a message into `seed`.
pub(super) fn read(
    schema: &Schema,
    bytes: &[u8],
    mode: Mode<'_>,
    seed: &mut dyn OwnedSeed,
) -> Result<Read, Misfit> {
    let (walk, depth) = (Walk::default(), Cell::new(MAX_DEPTH));
    let mut input = Input { mode: Some(mode), ..Input::new(schema, bytes, &walk) };
    match mode {
        Mode::ByName(_) => {}
        Mode::ParsingTexts => input.is_plain = false,
        Mode::ByPosition => {
            (input.by_position, input.text_forms) = (Some(ByPosition::default()), &[])
        }
    }
    erased::deserialize(seed, Traced::new(input.open(At::Id(0))?, &depth, &walk.path), &walk)?;
    let Input { bytes, is_plain, is_whole, may_be_renamed, by_position, .. } = input;
    if !bytes.finalize()?.is_empty() {
        return misfit("the message is longer than its type");
    }
    let renamed = by_position.and_then(ByPosition::into_text);
    Ok(Read { is_plain, is_whole, may_be_renamed, path: walk.path.get().get(), renamed })
}

/// The unread part of a message.
pub(super) struct Input<'de> {
    nodes: &'de [Node],
    pub(super) bytes: Postcard<'de, Slice<'de>>,
    /// The names read so far in the names encoding.
    names: Vec<&'de str>,
    depth: u32,
    /// The remaining budget of parts. A schema can describe an unbounded number of parts that occupy no bytes.
    steps: usize,
    /// The rest of the message uses the names encoding.
    is_named: bool,
    walk: &'de Walk,
    is_plain: bool,
    is_whole: bool,
    may_be_renamed: bool,
    /// `None` if fields are matched by name only.
    by_position: Option<ByPosition>,
    /// The receiver's type called `is_human_readable` for the current value, so it has both a text form and a binary
    /// form.
    has_two_forms: Cell<bool>,
    /// `None` if no type reads the message.
    mode: Option<Mode<'de>>,
    text_forms: &'de [Option<TextForm>],
    /// The text form of the current value, and the bytes from its start on.
    text_form: Option<(TextForm, &'de [u8])>,
    /// A receiver that accepts any value gets text forms.
    prefers_texts: bool,
}

/// Where a value is described.
#[derive(Clone, Copy)]
pub(super) enum At {
    Id(Id),
    /// In the message itself.
    Message,
}

/// A value whose header (its kind, length or variant) has been read.
pub(super) enum Part<'de> {
    Leaf(Leaf),
    None,
    Some(At),
    Items(Items<'de>),
    Entries(Entries<'de>),
    Variant { name: &'de str, number: Option<u32>, content: At },
}

/// The remaining elements of a list or tuple.
#[derive(Clone, Copy)]
pub(super) enum Items<'de> {
    Same(Option<Id>, usize),
    Each(&'de [Id]),
    /// The fields of a struct, in their order.
    Fields(&'de [(String, Id)]),
    /// The entries of a map, each as a pair.
    Pairs(Option<(Id, Id)>, usize),
    /// A key and its value.
    Pair(Id, Id),
    Named,
    Ended,
}

/// The remaining entries of a map or struct.
#[derive(Clone, Copy)]
pub(super) enum Entries<'de> {
    Same(Option<(Id, Id)>, usize),
    Fields(&'de str, &'de [(String, Id)]),
    NamedMap,
    NamedFields(&'de str),
    Ended,
}

/// The key of an entry, and where its value is described.
pub(super) enum Key<'de> {
    Field(&'de str, At),
    Value(Part<'de>, At),
}

impl<'de> Input<'de> {
    pub(super) fn new(schema: &'de Schema, bytes: &'de [u8], walk: &'de Walk) -> Self {
        Self {
            nodes: schema.nodes(),
            bytes: Postcard::from_bytes(bytes),
            names: Vec::new(),
            depth: MAX_DEPTH,
            steps: (bytes.len() + 1024).saturating_mul(64),
            is_named: false,
            walk,
            is_plain: true,
            is_whole: true,
            may_be_renamed: false,
            by_position: None,
            has_two_forms: Cell::new(false),
            mode: None,
            text_forms: schema.text_forms(),
            text_form: None,
            prefers_texts: false,
        }
    }

    /// Begins to read a value.
    fn open<'a>(&'a mut self, at: At) -> Result<Value<'a, 'de>, Misfit> {
        let part = self.part(at)?;
        Ok(Value { input: self, part })
    }

    /// Reads the header of a value.
    pub(super) fn part(&mut self, at: At) -> Result<Part<'de>, Misfit> {
        self.count_steps(1)?;
        self.has_two_forms.set(false);
        self.text_form = None;
        let At::Id(mut id) = at else {
            return self.named_part(None);
        };
        let nodes = self.nodes;
        // A damaged schema may have a newtype that contains itself.
        for _ in 0..MAX_DEPTH {
            if let Some(&Some(form)) = self.text_forms.get(id as usize) {
                self.text_form = Some((form, self.rest()?));
            }
            return Ok(match nodes.get(id as usize) {
                Some(Node::Leaf(leaf)) => Part::Leaf(*leaf),
                Some(Node::Newtype(content)) => {
                    id = *content;
                    continue;
                }
                Some(Node::Option(content)) => match (u8::deserialize(&mut self.bytes)?, content) {
                    (0, _) => {
                        self.is_whole = false;
                        Part::None
                    }
                    (1, Some(content)) => Part::Some(At::Id(*content)),
                    _ => return misfit("its sender has not announced what this option has"),
                },
                Some(Node::List(of)) => Part::Items(Items::Same(*of, self.len()?)),
                Some(Node::Map(of)) => Part::Entries(Entries::Same(*of, self.len()?)),
                Some(Node::Tuple(parts)) => Part::Items(Items::Each(parts)),
                Some(Node::Struct(name, fields)) => Part::Entries(Entries::Fields(name, fields)),
                Some(Node::Enum(variants)) => {
                    self.is_whole = false;
                    let number = u32::deserialize(&mut self.bytes)?;
                    let at = variants.binary_search_by_key(&number, |variant| variant.number);
                    let Some(variant) = at.ok().and_then(|at| variants.get(at)) else {
                        return misfit("its sender has not announced this variant");
                    };
                    let name = self.count_name(&variant.name)?;
                    Part::Variant { name, number: Some(number), content: At::Id(variant.content) }
                }
                Some(Node::Named) => {
                    (self.is_named, self.is_plain) = (true, false);
                    return self.named_part(None);
                }
                None | Some(Node::Unknown) => {
                    return misfit("its sender has not announced what this part is");
                }
            });
        }
        misfit("it is nested too deeply")
    }

    /// Deducts `steps` from the budget, and fails if the budget is exhausted.
    fn count_steps(&mut self, steps: usize) -> Result<(), Misfit> {
        let too_many = || Misfit("it has too many parts for its bytes".into());
        self.steps = self.steps.checked_sub(steps).ok_or_else(too_many)?;
        Ok(())
    }

    /// Charges the budget for a name that is referenced rather than spelled out in the message, and returns the name.
    fn count_name(&mut self, name: &'de str) -> Result<&'de str, Misfit> {
        self.count_steps(name.len() / NAME_BYTES_PER_STEP).map(|()| name)
    }

    /// Reads the length of a list or map.
    fn len(&mut self) -> Result<usize, Misfit> {
        let len = usize::deserialize(&mut self.bytes)?;
        self.is_whole &= len > 0;
        Ok(len)
    }

    /// Returns the unread bytes, which stay unread.
    fn rest(&mut self) -> Result<&'de [u8], Misfit> {
        let rest = std::mem::replace(&mut self.bytes, Postcard::from_bytes(&[])).finalize()?;
        self.bytes = Postcard::from_bytes(rest);
        Ok(rest)
    }

    /// Reads `len` raw bytes.
    fn take(&mut self, len: usize) -> Result<&'de [u8], Misfit> {
        let taken = self.rest()?.split_at_checked(len);
        let (taken, rest) = taken.ok_or(postcard::Error::DeserializeUnexpectedEnd)?;
        self.bytes = Postcard::from_bytes(rest);
        Ok(taken)
    }

    /// Enters a compound value and returns the previous depth. Code that reads several parts in a row must
    /// [restore](Self::leave) that depth after each part.
    pub(super) fn enter(&mut self) -> Result<u32, Misfit> {
        let outer = self.depth;
        let too_deep = || Misfit("it is nested too deeply".into());
        self.depth = outer.checked_sub(1).ok_or_else(too_deep)?;
        Ok(outer)
    }

    pub(super) fn leave(&mut self, outer: u32) {
        self.depth = outer;
    }

    /// Begins to read the next element. `None` at the end.
    pub(super) fn next_item(
        &mut self,
        items: &mut Items<'de>,
    ) -> Result<Option<Part<'de>>, Misfit> {
        let id = match items {
            Items::Same(_, 0) | Items::Pairs(_, 0) | Items::Ended => return Ok(None),
            Items::Each([]) | Items::Fields([]) => return Ok(None),
            Items::Same(Some(id), left) => {
                *left -= 1;
                *id
            }
            Items::Pairs(Some((key, value)), left) => {
                *left -= 1;
                let pair = Part::Items(Items::Pair(*key, *value));
                self.text_form = None;
                return self.count_steps(1).map(|()| Some(pair));
            }
            Items::Pair(key, value) => {
                let key = *key;
                *items = Items::Same(Some(*value), 1);
                key
            }
            Items::Same(None, _) | Items::Pairs(None, _) => {
                return misfit("its sender has not announced what this list has");
            }
            Items::Each([next, rest @ ..]) => {
                let id = *next;
                *items = Items::Each(rest);
                id
            }
            Items::Fields([(_, next), rest @ ..]) => {
                let id = *next;
                *items = Items::Fields(rest);
                id
            }
            Items::Named => {
                let tag = u8::deserialize(&mut self.bytes)?;
                if tag == names::END {
                    *items = Items::Ended;
                    return Ok(None);
                }
                return self.named_part(Some(tag)).map(Some);
            }
        };
        self.part(At::Id(id)).map(Some)
    }

    /// Reads the next key. `None` at the end.
    pub(super) fn next_key(
        &mut self,
        entries: &mut Entries<'de>,
    ) -> Result<Option<Key<'de>>, Misfit> {
        Ok(Some(match entries {
            Entries::Same(_, 0) | Entries::Fields(_, []) | Entries::Ended => return Ok(None),
            Entries::Same(Some((key, value)), left) => {
                *left -= 1;
                let (key, value) = (*key, *value);
                Key::Value(self.part(At::Id(key))?, At::Id(value))
            }
            Entries::Same(None, _) => {
                return misfit("its sender has not announced what this map has");
            }
            Entries::Fields(of, [(name, id), rest @ ..]) => {
                let key = Key::Field(self.count_name(name)?, At::Id(*id));
                *entries = Entries::Fields(of, rest);
                key
            }
            Entries::NamedMap => match u8::deserialize(&mut self.bytes)? {
                names::END => {
                    *entries = Entries::Ended;
                    return Ok(None);
                }
                tag => Key::Value(self.named_part(Some(tag))?, At::Message),
            },
            Entries::NamedFields(_) => match self.name()? {
                Some(name) => Key::Field(name, At::Message),
                None => {
                    *entries = Entries::Ended;
                    return Ok(None);
                }
            },
        }))
    }

    /// Skips a value.
    pub(super) fn skip(&mut self, part: Part<'de>) -> Result<(), Misfit> {
        let outer = self.enter()?;
        match part {
            Part::None => {}
            Part::Leaf(leaf) => self.leaf(leaf, IgnoredAny).map(|IgnoredAny| ())?,
            Part::Some(at) | Part::Variant { content: at, .. } => self.skip_at(at)?,
            Part::Items(mut items) => {
                while let Some(item) = self.next_item(&mut items)? {
                    self.skip(item)?;
                }
            }
            Part::Entries(mut entries) => {
                while let Some(key) = self.next_key(&mut entries)? {
                    match key {
                        Key::Field(_, value) => self.skip_at(value)?,
                        Key::Value(key, value) => {
                            self.skip(key)?;
                            self.skip_at(value)?;
                        }
                    }
                }
            }
        }
        self.leave(outer);
        Ok(())
    }

    pub(super) fn skip_at(&mut self, at: At) -> Result<(), Misfit> {
        let part = self.part(at)?;
        self.skip(part)
    }

    /// Reads a primitive value.
    pub(super) fn leaf<V: Visitor<'de>>(
        &mut self,
        leaf: Leaf,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        macro_rules! read {
            ($type:ty, $visit:ident) => {
                visitor.$visit(<$type>::deserialize(&mut self.bytes)?)
            };
        }
        match leaf {
            Leaf::Unit => visitor.visit_unit(),
            Leaf::Bool => read!(bool, visit_bool),
            Leaf::I8 => read!(i8, visit_i8),
            Leaf::I16 => read!(i16, visit_i16),
            Leaf::I32 => read!(i32, visit_i32),
            Leaf::I64 => read!(i64, visit_i64),
            Leaf::I128 => read!(i128, visit_i128),
            Leaf::U8 => read!(u8, visit_u8),
            Leaf::U16 => read!(u16, visit_u16),
            Leaf::U32 => read!(u32, visit_u32),
            Leaf::U64 => read!(u64, visit_u64),
            Leaf::U128 => read!(u128, visit_u128),
            Leaf::F32 => read!(f32, visit_f32),
            Leaf::F64 => read!(f64, visit_f64),
            Leaf::Char => read!(char, visit_char),
            Leaf::Str => read!(&'de str, visit_borrowed_str),
            Leaf::Bytes => read!(&'de [u8], visit_borrowed_bytes),
        }
    }
}
