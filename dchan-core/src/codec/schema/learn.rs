//! Learns the schema of a type from its values, using a serializer that produces no output.

mod parts;

use std::{any::type_name, collections::HashMap, fmt::Display};

use serde::ser::{Serialize, Serializer};

use self::parts::{Elements, Parts};
use super::{Id, Leaf, MAX_SCHEMA_NODES, Node, Serializable, Variant, text_form::TextForm};
use crate::codec::{
    MAX_DEPTH,
    shape::{self, Sequence, Shape},
};

/// The reason why messages of a type must use the names encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Varies(pub(super) &'static str);

const SEVERAL_KINDS: Varies = Varies("it has values of several kinds in one place");
const LEFT_OUT: Varies = Varies("it leaves out a field");
const NO_LENGTH: Varies = Varies("it has a list whose length is not known before");
const TOO_DEEP: Varies = Varies("it is nested too deeply");

impl serde::ser::Error for Varies {
    fn custom<T: Display>(_: T) -> Self {
        Self("its `Serialize` fails for one of several formats")
    }
}

/// Builds the schema of a type from the values seen so far.
#[derive(Default)]
pub(crate) struct Learner {
    nodes: Vec<Node>,
    /// For each node, the declared number of fields (structs and tuples) or the number of variants already reported
    /// (enums).
    lens: Vec<usize>,
    /// Identifies types by the addresses of their serialize functions, so that recursive types have a finite schema.
    by_code: HashMap<(usize, usize), Id>,
    changed: Vec<Id>,
    depth: u32,
}

/// The schema node that describes the next value.
pub(super) struct Site<'a> {
    learner: &'a mut Learner,
    id: Id,
}

impl Learner {
    /// Extends the schema from a value. Returns the types that were added or extended, and the shape of the value.
    pub(super) fn learn(
        &mut self,
        value: &dyn Serializable,
    ) -> Result<(Vec<(Id, Node)>, Shape), Varies> {
        let shape = value.teach(self)?;
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        let report = |id: Id| match &self.nodes[id as usize] {
            Node::Enum(variants) => {
                let reported = std::mem::replace(&mut self.lens[id as usize], variants.len());
                (id, Node::Enum(variants[reported..].to_vec()))
            }
            node => (id, node.clone()),
        };
        Ok((changed.into_iter().map(report).collect(), shape))
    }

    /// Extends the schema from a whole message, and returns the message's shape.
    pub(super) fn visit<T: Serialize>(&mut self, value: &T) -> Result<Shape, Varies> {
        match self.begin_message(type_name::<T>()) {
            Ok(()) => self.part(0, value),
            Err(why) => Err(why),
        }
    }

    fn begin_message(&mut self, type_name: &str) -> Result<(), Varies> {
        if self.nodes.is_empty() {
            check_kind(type_name)?;
            self.add()?;
        }
        self.depth = MAX_DEPTH;
        Ok(())
    }

    /// Learns from a value of the type `id`. The first one shows whether the type has a text form.
    fn part<T: Serialize + ?Sized>(&mut self, id: Id, value: &T) -> Result<Shape, Varies> {
        let is_new = matches!(self.node(id), Node::Unknown);
        let shape = value.serialize(Site { learner: self, id });
        if is_new && shape.is_ok() && TextForm::may_fit(self.node(id)) {
            self.add_note(TextForm::note_for(value, id))?;
        }
        shape
    }

    fn add_note(&mut self, note: Option<Node>) -> Result<(), Varies> {
        note.map_or(Ok(()), |note| self.add().map(|id| self.set(id, note)))
    }

    /// Adds an `Unknown` type.
    fn add(&mut self) -> Result<Id, Varies> {
        if self.nodes.len() == MAX_SCHEMA_NODES {
            return Err(Varies("it consists of too many types"));
        }
        let id = self.nodes.len() as Id;
        self.nodes.push(Node::Unknown);
        self.lens.push(0);
        self.changed.push(id);
        Ok(id)
    }

    /// Returns the index of type `T`, and adds the type if it is new.
    fn place_of<T: Serialize + ?Sized>(&mut self) -> Result<Id, Varies> {
        let code: fn(&T, Site<'static>) -> Result<Shape, Varies> =
            <T as Serialize>::serialize::<Site<'static>>;
        let note: fn(&T, Id) -> Option<Node> = TextForm::note_for::<T>;
        // Types that share their code make the same calls. The first function alone may be shared by `Ipv4Addr` and
        // `[u8; 4]`, which differ only in their text forms.
        let code = (code as usize, note as usize);
        if let Some(id) = self.by_code.get(&code) {
            return Ok(*id);
        }
        check_kind(type_name::<T>())?;
        let id = self.add()?;
        self.by_code.insert(code, id);
        Ok(id)
    }

    fn node(&mut self, id: Id) -> &mut Node {
        &mut self.nodes[id as usize]
    }

    fn set(&mut self, id: Id, node: Node) {
        self.nodes[id as usize] = node;
        self.changed.push(id);
    }

    fn enter(&mut self) -> Result<(), Varies> {
        self.depth = self.depth.checked_sub(1).ok_or(TOO_DEEP)?;
        Ok(())
    }

    /// Learns from a value that is the only content of another one.
    fn within<T: Serialize + ?Sized>(&mut self, id: Id, value: &T) -> Result<Shape, Varies> {
        self.enter()?;
        let shape = self.part(id, value)?;
        self.depth += 1;
        Ok(shape)
    }
}

/// Rejects types that contain a JSON value, even if the first values are all of one kind. Receivers expect the
/// human-readable forms of nested values only in the names encoding.
fn check_kind(type_name: &str) -> Result<(), Varies> {
    let has_json = type_name.contains("serde_json::value::Value");
    if has_json {
        Err(Varies("it has JSON in it"))
    } else {
        Ok(())
    }
}

impl<'a> Site<'a> {
    fn leaf(self, leaf: Leaf) -> Result<Shape, Varies> {
        match self.learner.node(self.id) {
            Node::Leaf(known) if *known == leaf => {}
            Node::Unknown => self.learner.set(self.id, Node::Leaf(leaf)),
            _ => return Err(SEVERAL_KINDS),
        }
        Ok(Shape::leaf(leaf))
    }

    /// Starts a tuple, or a struct with this name.
    fn parts(
        self,
        len: usize,
        name: Option<&'static str>,
        shape: shape::Parts,
    ) -> Result<Parts<'a>, Varies> {
        let Site { learner, id } = self;
        let is_same = match (learner.node(id), name) {
            (Node::Unknown, _) => {
                let node = match name {
                    Some(name) => Node::Struct(name.into(), Vec::new()),
                    None => Node::Tuple(Vec::new()),
                };
                learner.set(id, node);
                learner.lens[id as usize] = len;
                true
            }
            (Node::Tuple(_), None) => learner.lens[id as usize] == len,
            (Node::Struct(known, _), Some(name)) => {
                known == name && learner.lens[id as usize] == len
            }
            _ => false,
        };
        learner.enter()?;
        if is_same {
            Ok(Parts::new(learner, id, len, shape))
        } else {
            Err(SEVERAL_KINDS)
        }
    }

    /// Starts a list or a map.
    fn elements(
        self,
        len: Option<usize>,
        empty: Node,
        shape: shape::Parts,
    ) -> Result<Elements<'a>, Varies> {
        len.ok_or(NO_LENGTH)?;
        let Site { learner, id } = self;
        match (learner.node(id), &empty) {
            (Node::List(_), Node::List(_)) | (Node::Map(_), Node::Map(_)) => {}
            (Node::Unknown, _) => learner.set(id, empty),
            _ => return Err(SEVERAL_KINDS),
        }
        learner.enter()?;
        Ok(Elements { learner, id, shape, elements: Sequence::default(), key: 0 })
    }

    /// Returns the site for the content of a variant. If the variant is new, `place` provides the index.
    fn variant(
        self,
        number: u32,
        name: &'static str,
        place: impl FnOnce(&mut Learner) -> Result<Id, Varies>,
    ) -> Result<Site<'a>, Varies> {
        let Site { learner, id } = self;
        if *learner.node(id) == Node::Unknown {
            learner.set(id, Node::Enum(Vec::new()));
        }
        let Node::Enum(variants) = learner.node(id) else {
            return Err(SEVERAL_KINDS);
        };
        if let Some(known) = variants.iter().find(|known| known.number == number) {
            let content = known.content;
            let is_same = known.name == name;
            return if is_same {
                Ok(Site { learner, id: content })
            } else {
                Err(SEVERAL_KINDS)
            };
        }
        let content = place(learner)?;
        if let Node::Enum(variants) = learner.node(id) {
            variants.push(Variant { number, name: name.into(), content });
        }
        learner.changed.push(id);
        Ok(Site { learner, id: content })
    }
}

macro_rules! leaves {
    ($($name:ident($type:ty) $leaf:ident)*) => {
        $(
            fn $name(self, _: $type) -> Result<Shape, Varies> {
                self.leaf(Leaf::$leaf)
            }
        )*
    };
}

impl<'a> Serializer for Site<'a> {
    type Ok = Shape;
    type Error = Varies;
    type SerializeSeq = Elements<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Elements<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    leaves! {
        serialize_bool(bool) Bool serialize_i8(i8) I8 serialize_i16(i16) I16 serialize_i32(i32) I32
        serialize_i64(i64) I64 serialize_i128(i128) I128 serialize_u8(u8) U8 serialize_u16(u16) U16
        serialize_u32(u32) U32 serialize_u64(u64) U64 serialize_u128(u128) U128
        serialize_f32(f32) F32 serialize_f64(f64) F64 serialize_char(char) Char
        serialize_str(&str) Str serialize_bytes(&[u8]) Bytes
        serialize_unit_struct(&'static str) Unit
    }

    fn serialize_unit(self) -> Result<Shape, Varies> {
        self.leaf(Leaf::Unit)
    }

    /// Records only the kind, so the string does not need to be formatted.
    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<Shape, Varies> {
        self.leaf(Leaf::Str)
    }

    fn serialize_none(self) -> Result<Shape, Varies> {
        match self.learner.node(self.id) {
            Node::Option(_) => {}
            Node::Unknown => self.learner.set(self.id, Node::Option(None)),
            _ => return Err(SEVERAL_KINDS),
        }
        Ok(Shape::NONE)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Varies> {
        let Site { learner, id } = self;
        let content = match learner.node(id) {
            Node::Option(Some(content)) => *content,
            Node::Option(None) | Node::Unknown => {
                let content = learner.place_of::<T>()?;
                learner.set(id, Node::Option(Some(content)));
                content
            }
            _ => return Err(SEVERAL_KINDS),
        };
        Ok(shape::Parts::SOME.with(learner.within(content, value)?).end())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Shape, Varies> {
        let Site { learner, id } = self;
        let content = match learner.node(id) {
            Node::Newtype(content) => *content,
            Node::Unknown => {
                let content = learner.place_of::<T>()?;
                learner.set(id, Node::Newtype(content));
                content
            }
            _ => return Err(SEVERAL_KINDS),
        };
        Ok(shape::Parts::NEWTYPE.with(learner.within(content, value)?).end())
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
    ) -> Result<Shape, Varies> {
        self.variant(number, name, Learner::add)?.leaf(Leaf::Unit)?;
        Ok(shape::Parts::of_variant(number, name).end())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
        value: &T,
    ) -> Result<Shape, Varies> {
        let Site { learner, id } = self.variant(number, name, Learner::place_of::<T>)?;
        Ok(shape::Parts::of_variant(number, name).with(learner.within(id, value)?).end())
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Parts<'a>, Varies> {
        self.variant(number, name, Learner::add)?.parts(
            len,
            None,
            shape::Parts::of_tuple_variant(number, name, len),
        )
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Parts<'a>, Varies> {
        self.variant(number, name, Learner::add)?.parts(
            len,
            Some(name),
            shape::Parts::of_struct_variant(number, name, len),
        )
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Elements<'a>, Varies> {
        self.elements(len, Node::List(None), shape::Parts::LIST)
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Elements<'a>, Varies> {
        self.elements(len, Node::Map(None), shape::Parts::MAP)
    }

    fn serialize_tuple(self, len: usize) -> Result<Parts<'a>, Varies> {
        self.parts(len, None, shape::Parts::of_tuple(len))
    }

    fn serialize_tuple_struct(self, _: &'static str, len: usize) -> Result<Parts<'a>, Varies> {
        self.parts(len, None, shape::Parts::of_tuple(len))
    }

    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Parts<'a>, Varies> {
        self.parts(len, Some(name), shape::Parts::of_struct(name, len))
    }

    /// Must match postcard, which encodes the same value.
    fn is_human_readable(&self) -> bool {
        false
    }
}
