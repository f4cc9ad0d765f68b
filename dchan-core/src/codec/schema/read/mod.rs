//! Decodes a message into any compatible type, using the sender's schema.
//!
//! The schema is a list of *nodes*, each of which describes one type. A message in the *names encoding* needs none of
//! them, as each of its values begins with a tag for its kind.
//!
//! [`Input`] walks the bytes as the schema describes them. It reads each value in two stages: first its header, which
//! gives a [`Part`], and then its content. In between, it presents that *current value* to the receiver's type, as a
//! self-describing format would.
//!
//! Two things are observed on the way, so that later messages may be decoded by *plain postcard*, without the schema.
//! [`Tracked`] computes the *path*: a hash of the deserialize calls that the receiver's type makes. And whatever
//! converts, skips or reorders a value clears `is_plain`, because plain postcard would have decoded that value
//! differently.
//!
//! A type with *two forms*, such as a uuid, is bytes to postcard and a string, its *text form*, to JSON. In errors,
//! *here* is the receiver's type, and *there* is the sender's.

mod key;
mod misfit;
mod named;
mod parts;
mod text;
mod tracked;
mod value;
mod variant;

use std::cell::Cell;

use postcard::{DecodeError, Deserializer as Postcard, UnexpectedEnd, de_flavors::Slice};
use serde::{
    Deserialize,
    de::{IgnoredAny, Visitor},
};

pub use self::misfit::Misfit;
use self::{misfit::misfit, tracked::Tracked};
use super::{Id, Leaf, MESSAGE_TYPE, Node, Schema, Variant, names, text_form::TextForm};
use crate::codec::{
    MAX_DEPTH, ReadError,
    erased::{self, OwnedSeed, Walk},
};

/// The budget of a message, in steps for each of its bytes. Each value costs one step.
const STEPS_PER_BYTE: usize = 64;

/// Every message gets the budget of this many further bytes, as even an empty message may have parts.
const EXTRA_BUDGET_BYTES: usize = 1024;

/// Each occurrence of a name costs one extra step per this many bytes. A message contains a name at most once, but the
/// receiver's type may copy it at every occurrence.
const NAME_BYTES_PER_STEP: usize = 32;

/// The findings from decoding a message with its schema.
pub(super) struct Findings {
    /// Plain postcard would have decoded the same value, provided that it selects the same variants. Comparing the
    /// paths shows whether it does.
    pub(super) is_plain: bool,
    /// The message had no `None`, empty collection or enum, so other messages of the type cannot have additional parts.
    pub(super) covers_schema: bool,
    /// The hash of all branches of the path through the receiver's type.
    pub(super) path: u64,
}

/// What becomes of a string at the sender if the receiver has a type with a binary and a text form, such as a uuid.
#[derive(Clone, Copy)]
pub(super) enum Mode<'a> {
    /// The type reads its binary form, and the reader sets the flag.
    NotingTexts(&'a Cell<bool>),
    /// The type parses the string as its text form.
    ParsingTexts,
}

/// Reads a message into `seed`. `type_key` only affects the path.
pub(super) fn read(
    schema: &Schema,
    bytes: &[u8],
    mode: Mode<'_>,
    type_key: u64,
    seed: &mut dyn OwnedSeed,
) -> Result<Findings, Misfit> {
    let walk = Walk::new(type_key);
    let mut input = Input::new(schema, bytes, mode, &walk);

    let depth = Cell::new(MAX_DEPTH);
    let message = input.open(TypeRef::Id(MESSAGE_TYPE))?;
    erased::deserialize(seed, Tracked::new(message, &depth, &walk.path), &walk)?;

    let Input { bytes: unread, is_plain, covers_schema, .. } = input;
    if !unread.finalize()?.is_empty() {
        return misfit("the message is longer than its type");
    }

    let path = walk.path.into_inner().into_branches().hash();
    Ok(Findings { is_plain, covers_schema, path })
}

/// The unread part of a message, and what was found in the part before it.
pub(super) struct Input<'de> {
    /// The types of the sender's schema.
    nodes: &'de [Node],
    bytes: Postcard<'de, Slice<'de>>,
    /// The header of the current value. It stays here, because passing it through each layer of serde's traits would take
    /// longer than reading most values.
    part: Part<'de>,
    /// The names read so far in the names encoding.
    names: Vec<&'de str>,
    /// How many more levels may be nested.
    depth: u32,
    /// The remaining budget. Without it, a schema could describe an unbounded number of parts that occupy no bytes.
    steps_left: usize,
    /// The rest of the message uses the names encoding.
    is_named: bool,
    walk: &'de Walk,
    /// See [`Findings::is_plain`].
    is_plain: bool,
    /// See [`Findings::covers_schema`].
    covers_schema: bool,
    /// The receiver's type has called `is_human_readable` for the current value, so it has two forms, and was told to
    /// read the binary one. It must then not be given the bytes of a string.
    has_two_forms: Cell<bool>,
    mode: Mode<'de>,
    /// The text form that the sender has announced for each node. Empty if there are none.
    text_forms: &'de [Option<TextForm>],
    /// The text form of the current value, and the bytes from its start on.
    text_form: Option<(TextForm, &'de [u8])>,
    /// The receiver has asked to get uuids and addresses as strings wherever it accepts any value.
    prefers_texts: bool,
}

/// Where the type of a value is described.
#[derive(Clone, Copy)]
pub(super) enum TypeRef {
    /// In this node of the schema.
    Id(Id),
    /// In the message itself, which uses the names encoding.
    Inline,
}

/// The header of a value: its kind, length or variant.
#[derive(Clone, Copy)]
pub(super) enum Part<'de> {
    Leaf(Leaf),
    None,
    Some(TypeRef),
    Items(Items<'de>),
    Entries(Entries<'de>),
    /// A variant of an enum. `number` is `None` in the names encoding.
    Variant {
        name: &'de str,
        number: Option<u32>,
        content: TypeRef,
    },
}

/// The remaining elements of a list or tuple.
#[derive(Clone, Copy)]
pub(super) enum Items<'de> {
    /// The type of a list's elements, if it was announced, and how many are left.
    List(Option<Id>, usize),
    /// The types of a tuple's fields.
    Tuple(&'de [Id]),
    /// The fields of a struct, in their order.
    Fields(&'de [(String, Id)]),
    /// Values in the names encoding, up to the end tag.
    Named,
    /// The end tag of the names encoding has been read.
    Ended,
}

/// The remaining entries of a map or struct.
#[derive(Clone, Copy)]
pub(super) enum Entries<'de> {
    /// The types of a map's keys and values, if they were announced, and how many entries are left.
    Map(Option<(Id, Id)>, usize),
    /// The name of a struct, and its fields.
    Fields(&'de str, &'de [(String, Id)]),
    /// A map in the names encoding.
    NamedMap,
    /// A struct with this name, in the names encoding.
    NamedFields(&'de str),
    /// The end of a map or struct in the names encoding has been read.
    Ended,
}

/// The key of an entry, and the type of its value.
pub(super) enum Key<'de> {
    /// The name of a struct's field.
    Field(&'de str, TypeRef),
    /// The key of a map, which is the current value.
    Value(TypeRef),
}

impl<'de> Input<'de> {
    fn new(schema: &'de Schema, bytes: &'de [u8], mode: Mode<'de>, walk: &'de Walk) -> Self {
        Self {
            nodes: schema.nodes(),
            bytes: Postcard::from_bytes(bytes),
            part: Part::None,
            names: Vec::new(),
            depth: MAX_DEPTH,
            steps_left: (bytes.len() + EXTRA_BUDGET_BYTES).saturating_mul(STEPS_PER_BYTE),
            is_named: false,
            walk,
            // Plain postcard always gives a type its binary form.
            is_plain: !matches!(mode, Mode::ParsingTexts),
            covers_schema: true,
            has_two_forms: Cell::new(false),
            mode,
            text_forms: schema.text_forms(),
            text_form: None,
            prefers_texts: false,
        }
    }

    /// Reads the header of a value, and returns the deserializer for that value.
    fn open(&mut self, type_ref: TypeRef) -> Result<&mut Self, Misfit> {
        self.begin_part(type_ref)?;
        Ok(self)
    }

    /// Reads the header of a value, which becomes the current one. Newtypes have no bytes, so the part of a newtype is that
    /// of its content.
    pub(super) fn begin_part(&mut self, type_ref: TypeRef) -> Result<(), Misfit> {
        self.spend_steps(1)?;

        // Forget what was noted about the previous value.
        self.has_two_forms.set(false);
        self.text_form = None;

        let TypeRef::Id(mut id) = type_ref else {
            return self.begin_named_part(None);
        };

        // Each round unwraps one newtype. The loop is bounded, as a damaged schema may have one that contains itself.
        let nodes = self.nodes;
        for _ in 0..MAX_DEPTH {
            // A text form is made from all bytes of the value, including the header that is read below.
            if let Some(&Some(form)) = self.text_forms.get(id as usize) {
                self.text_form = Some((form, self.peek_rest()?));
            }

            self.part = match nodes.get(id as usize) {
                Some(Node::Newtype(content)) => {
                    id = *content;
                    continue;
                }
                Some(Node::Leaf(leaf)) => Part::Leaf(*leaf),
                Some(Node::Option(content)) => self.begin_option(*content)?,
                Some(Node::List(element)) => Part::Items(Items::List(*element, self.read_len()?)),
                Some(Node::Map(entry)) => Part::Entries(Entries::Map(*entry, self.read_len()?)),
                Some(Node::Tuple(fields)) => Part::Items(Items::Tuple(fields)),
                Some(Node::Struct(name, fields)) => Part::Entries(Entries::Fields(name, fields)),
                Some(Node::Enum(variants)) => self.begin_variant(variants)?,
                Some(Node::Named) => {
                    self.is_named = true;
                    self.is_plain = false;
                    return self.begin_named_part(None);
                }
                None | Some(Node::Unknown) => {
                    return misfit("its sender has not announced what this part is");
                }
            };
            return Ok(());
        }
        misfit("it is nested too deeply")
    }

    /// Reads the tag of an option. `content` is the type of its content, if that was announced.
    fn begin_option(&mut self, content: Option<Id>) -> Result<Part<'de>, Misfit> {
        let tag = u8::deserialize(&mut self.bytes)?;
        match (tag, content) {
            (0, _) => {
                self.covers_schema = false;
                Ok(Part::None)
            }
            (1, Some(content)) => Ok(Part::Some(TypeRef::Id(content))),
            _ => misfit("its sender has not announced what this option has"),
        }
    }

    /// Reads the number of a variant, and looks it up in the announced `variants`, which are sorted by number.
    fn begin_variant(&mut self, variants: &'de [Variant]) -> Result<Part<'de>, Misfit> {
        // Other messages may have other variants.
        self.covers_schema = false;

        let number = u32::deserialize(&mut self.bytes)?;
        let Ok(index) = variants.binary_search_by_key(&number, |variant| variant.number) else {
            return misfit("its sender has not announced this variant");
        };

        let variant = &variants[index];
        self.spend_steps_on_name(&variant.name)?;
        Ok(Part::Variant {
            name: &variant.name,
            number: Some(number),
            content: TypeRef::Id(variant.content),
        })
    }

    /// Deducts `steps` from the budget, and fails if the budget is exhausted.
    fn spend_steps(&mut self, steps: usize) -> Result<(), Misfit> {
        let Some(steps_left) = self.steps_left.checked_sub(steps) else {
            return misfit("it has too many parts for its bytes");
        };
        self.steps_left = steps_left;
        Ok(())
    }

    /// Charges the budget for a name that is referenced rather than spelled out in the message.
    fn spend_steps_on_name(&mut self, name: &str) -> Result<(), Misfit> {
        self.spend_steps(name.len() / NAME_BYTES_PER_STEP)
    }

    /// Reads the length of a list or map.
    fn read_len(&mut self) -> Result<usize, Misfit> {
        let len = usize::deserialize(&mut self.bytes)?;
        // An empty list or map shows nothing about the type of its elements.
        self.covers_schema &= len > 0;
        Ok(len)
    }

    /// Returns the unread bytes, which stay unread.
    fn peek_rest(&mut self) -> Result<&'de [u8], Misfit> {
        // postcard gives up its input only when the deserializer is consumed, so a new one takes its place.
        let rest = std::mem::replace(&mut self.bytes, Postcard::from_bytes(&[])).finalize()?;
        self.bytes = Postcard::from_bytes(rest);
        Ok(rest)
    }

    /// Reads `len` raw bytes.
    fn read_raw(&mut self, len: usize) -> Result<&'de [u8], Misfit> {
        let split = self.peek_rest()?.split_at_checked(len);
        let (taken, rest) = split.ok_or(ReadError::Decode(DecodeError::Pop(UnexpectedEnd)))?;
        self.bytes = Postcard::from_bytes(rest);
        Ok(taken)
    }

    /// Enters a compound value and returns the previous depth. A caller that returns right after reading the value need
    /// not call [`leave`](Self::leave). Code that reads several parts in a row restores the depth after each part
    /// instead.
    pub(super) fn enter(&mut self) -> Result<u32, Misfit> {
        let outer = self.depth;
        let Some(inner) = outer.checked_sub(1) else {
            return misfit("it is nested too deeply");
        };
        self.depth = inner;
        Ok(outer)
    }

    /// Returns to an earlier depth, and so leaves all values that were entered since.
    pub(super) fn leave(&mut self, outer: u32) {
        self.depth = outer;
    }

    /// Reads the header of the next element, and removes that element from `items`. Returns `false` at the end.
    pub(super) fn next_item(&mut self, items: &mut Items<'de>) -> Result<bool, Misfit> {
        let id = match items {
            Items::List(_, 0) | Items::Ended => return Ok(false),
            Items::Tuple([]) | Items::Fields([]) => return Ok(false),
            Items::List(Some(id), left) => {
                *left -= 1;
                *id
            }
            Items::List(None, _) => {
                return misfit("its sender has not announced what this list has");
            }
            Items::Tuple([next, rest @ ..]) => {
                let id = *next;
                *items = Items::Tuple(rest);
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
                    return Ok(false);
                }
                return self.begin_named_part(Some(tag)).map(|()| true);
            }
        };

        self.begin_part(TypeRef::Id(id)).map(|()| true)
    }

    /// Begins the next entry, and removes it from `entries`. `None` at the end.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn next_key(
        &mut self,
        entries: &mut Entries<'de>,
    ) -> Result<Option<Key<'de>>, Misfit> {
        match entries {
            Entries::Map(_, 0) | Entries::Fields(_, []) | Entries::Ended => Ok(None),
            Entries::Map(Some((key_id, value_id)), left) => {
                *left -= 1;
                self.begin_part(TypeRef::Id(*key_id))?;
                Ok(Some(Key::Value(TypeRef::Id(*value_id))))
            }
            Entries::Map(None, _) => misfit("its sender has not announced what this map has"),
            Entries::Fields(struct_name, [(name, id), rest @ ..]) => {
                self.spend_steps_on_name(name)?;
                let key = Key::Field(name, TypeRef::Id(*id));
                *entries = Entries::Fields(struct_name, rest);
                Ok(Some(key))
            }
            Entries::NamedMap => {
                let tag = u8::deserialize(&mut self.bytes)?;
                if tag == names::END {
                    *entries = Entries::Ended;
                    return Ok(None);
                }
                self.begin_named_part(Some(tag))?;
                Ok(Some(Key::Value(TypeRef::Inline)))
            }
            Entries::NamedFields(_) => {
                let Some(name) = self.read_name()? else {
                    *entries = Entries::Ended;
                    return Ok(None);
                };
                Ok(Some(Key::Field(name, TypeRef::Inline)))
            }
        }
    }

    /// Skips the rest of the current value.
    pub(super) fn skip(&mut self) -> Result<(), Misfit> {
        let outer = self.enter()?;
        match self.part {
            Part::None => {}
            Part::Leaf(leaf) => {
                self.read_leaf(leaf, IgnoredAny)?;
            }
            Part::Some(content) | Part::Variant { content, .. } => self.skip_value(content)?,
            Part::Items(mut items) => {
                while self.next_item(&mut items)? {
                    self.skip()?;
                }
            }
            Part::Entries(mut entries) => {
                while let Some(key) = self.next_key(&mut entries)? {
                    match key {
                        Key::Field(_, value) => self.skip_value(value)?,
                        Key::Value(value) => {
                            self.skip()?;
                            self.skip_value(value)?;
                        }
                    }
                }
            }
        }
        self.leave(outer);
        Ok(())
    }

    /// Skips a whole value, including its header.
    pub(super) fn skip_value(&mut self, type_ref: TypeRef) -> Result<(), Misfit> {
        self.open(type_ref)?.skip()
    }

    /// Reads a primitive value.
    pub(super) fn read_leaf<V: Visitor<'de>>(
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
