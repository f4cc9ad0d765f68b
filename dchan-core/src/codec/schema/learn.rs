//! Learns the schema of a type from its values, using a serializer that produces no output.
//!
//! A schema is a list of *nodes*, each of which describes one type. The serializer is a [`Site`], which stands at one
//! of them. If that node is still unknown, the serde call defines it. Otherwise the call must agree with the node, or
//! learning fails with [`NeedsNames`]: the type must then use the *names encoding*, in which each message describes
//! itself.
//!
//! The learner also collects the *branches* of the value, with the same fingerprints as the encoder. The caller
//! compares the two, to detect a `Serialize` that makes other calls the second time, and then knows that the schema
//! describes them.

mod parts;

use std::{any::type_name, collections::HashMap, fmt::Display};

use serde::ser::{Serialize, Serializer};

use self::parts::{Elements, Parts};
use super::{
    Id, Leaf, MAX_SCHEMA_NODES, MESSAGE_TYPE, Node, Serializable, Variant, text_form::TextForm,
};
use crate::codec::{
    MAX_DEPTH,
    branch::{Branches, Place},
    shape::{self, CONTENT, Shape},
};

/// The reason why messages of a type must use the names encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NeedsNames(pub(super) &'static str);

/// Two values disagree about one node, as with an untagged enum that writes a number once and a string the next time.
const SEVERAL_KINDS: NeedsNames = NeedsNames("it has values of several kinds in one place");
const LEFT_OUT: NeedsNames = NeedsNames("it leaves out a field");
const NO_LENGTH: NeedsNames = NeedsNames("it has a list whose length is not known before");
const TOO_DEEP: NeedsNames = NeedsNames("it is nested too deeply");

impl serde::ser::Error for NeedsNames {
    fn custom<T: Display>(_: T) -> Self {
        Self("its `Serialize` fails for one of several formats")
    }
}

/// Builds the schema of a type from the values seen so far.
#[derive(Default)]
pub(crate) struct Learner {
    nodes: Vec<Node>,
    /// What the learner must remember of each node beyond the node itself, by the same index.
    counts: Vec<Counts>,
    /// Identifies types by the addresses of their serialize functions, so that recursive types have a finite schema.
    by_code: HashMap<(usize, usize), Id>,
    /// The nodes that were added or extended since `learn` last returned. A node may be listed several times.
    changed: Vec<Id>,
    /// The branches of the current value.
    branches: Branches<'static>,
    /// How many more levels may be nested.
    depth: u32,
}

#[derive(Default)]
struct Counts {
    /// The number of fields that the first value of a struct or tuple has declared.
    declared_fields: usize,
    /// The number of variants of an enum that [`Learner::learn`] has already returned.
    reported_variants: usize,
}

/// The schema node that describes the next value.
pub(super) struct Site<'a> {
    learner: &'a mut Learner,
    id: Id,
    place: Place,
}

impl Learner {
    /// Extends the schema from a value. Returns the types that were added or extended, and the branches of the value.
    pub(super) fn learn(
        &mut self,
        value: &dyn Serializable,
    ) -> Result<(Vec<(Id, Node)>, Branches<'static>), NeedsNames> {
        // `teach` calls back into `visit` with the value's concrete type, which fills `changed`.
        let shape = value.teach(self)?;
        self.branches.add(Place::ROOT, shape.get());

        // A receiver accepts a new index only if it knows all lower ones, so the entries must be in order.
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();

        let mut entries = Vec::with_capacity(changed.len());
        for id in changed {
            entries.push((id, self.take_report(id)));
        }
        Ok((entries, std::mem::take(&mut self.branches)))
    }

    /// Returns what receivers must be told of a changed node: of an enum only the new variants, and otherwise all of
    /// it.
    fn take_report(&mut self, id: Id) -> Node {
        match &self.nodes[id as usize] {
            Node::Enum(variants) => {
                let counts = &mut self.counts[id as usize];
                let new_variants = variants[counts.reported_variants..].to_vec();
                counts.reported_variants = variants.len();
                Node::Enum(new_variants)
            }
            node => node.clone(),
        }
    }

    /// Extends the schema from a whole message, and returns the message's shape.
    pub(super) fn visit<T: Serialize>(&mut self, value: &T) -> Result<Shape, NeedsNames> {
        match self.begin_message(type_name::<T>()) {
            Ok(()) => self.learn_part(MESSAGE_TYPE, Place::ROOT, value),
            Err(why) => Err(why),
        }
    }

    /// The part of [`visit`](Self::visit) that is not compiled for each message type. The first message adds the node
    /// for its type.
    fn begin_message(&mut self, type_name: &str) -> Result<(), NeedsNames> {
        if self.nodes.is_empty() {
            reject_json(type_name)?;
            self.add_unknown()?;
        }
        self.depth = MAX_DEPTH;
        self.branches = Branches::default();
        Ok(())
    }

    /// Learns from a value of the type `id`.
    fn learn_part<T: Serialize + ?Sized>(
        &mut self,
        id: Id,
        place: Place,
        value: &T,
    ) -> Result<Shape, NeedsNames> {
        let is_new = matches!(self.node(id), Node::Unknown);
        let shape = value.serialize(Site { learner: self, id, place });

        // The first value of a type shows whether the type has a text form: whether it is a uuid or a network address,
        // which postcard gets as bytes and JSON as a string.
        if is_new && shape.is_ok() && TextForm::may_fit(self.node(id)) {
            let note = TextForm::note_for(value, id);
            self.add_note(note)?;
        }
        shape
    }

    /// Adds the note, if there is one. A note is an extra node that tells receivers which text form another node has.
    fn add_note(&mut self, note: Option<Node>) -> Result<(), NeedsNames> {
        if let Some(note) = note {
            let id = self.add_unknown()?;
            self.set(id, note);
        }
        Ok(())
    }

    /// Adds an `Unknown` type.
    fn add_unknown(&mut self) -> Result<Id, NeedsNames> {
        if self.nodes.len() == MAX_SCHEMA_NODES {
            return Err(NeedsNames("it consists of too many types"));
        }

        let id = self.nodes.len() as Id;
        self.nodes.push(Node::Unknown);
        self.counts.push(Counts::default());
        self.changed.push(id);
        Ok(id)
    }

    /// Returns the index of type `T`, and adds the type if it is new.
    fn id_of<T: Serialize + ?Sized>(&mut self) -> Result<Id, NeedsNames> {
        // `T` need not be `'static`, so it has no `TypeId`. The address of its code stands in for one: the compiler may
        // merge the code of several types, but then they make the same calls. `serialize` alone may be shared by
        // `Ipv4Addr` and `[u8; 4]`, which differ only in their text forms, so the key has a second function.
        let serialize: fn(&T, Site<'static>) -> Result<Shape, NeedsNames> =
            <T as Serialize>::serialize::<Site<'static>>;
        let note_for: fn(&T, Id) -> Option<Node> = TextForm::note_for::<T>;
        let code = (serialize as usize, note_for as usize);
        if let Some(id) = self.by_code.get(&code) {
            return Ok(*id);
        }

        reject_json(type_name::<T>())?;
        let id = self.add_unknown()?;
        self.by_code.insert(code, id);
        Ok(id)
    }

    fn node(&mut self, id: Id) -> &mut Node {
        &mut self.nodes[id as usize]
    }

    /// Replaces a node, and marks it as changed.
    fn set(&mut self, id: Id, node: Node) {
        self.nodes[id as usize] = node;
        self.changed.push(id);
    }

    /// Starts a value that contains others. At the end of the value, the caller must add 1 to `depth` again.
    fn enter(&mut self) -> Result<(), NeedsNames> {
        self.depth = self.depth.checked_sub(1).ok_or(TOO_DEEP)?;
        Ok(())
    }

    /// Learns from a value that is the only content of the one in `place`.
    fn learn_nested<T: Serialize + ?Sized>(
        &mut self,
        id: Id,
        place: Place,
        value: &T,
    ) -> Result<Shape, NeedsNames> {
        self.enter()?;
        let shape = self.learn_part(id, place.inner(CONTENT), value)?;
        self.depth += 1;
        Ok(shape)
    }

    /// Ends the variant in `place`, which is a branch.
    fn end_variant(&mut self, place: Place, shape: shape::Parts) -> Shape {
        self.branches.add(place, shape.end().get());
        Shape::ENUM
    }
}

/// Rejects types that contain a JSON value, even if the first values are all of one kind. Receivers expect the
/// human-readable forms of nested values only in the names encoding.
fn reject_json(type_name: &str) -> Result<(), NeedsNames> {
    if type_name.contains("serde_json::value::Value") {
        return Err(NeedsNames("it has JSON in it"));
    }
    Ok(())
}

impl<'a> Site<'a> {
    /// Learns from a primitive value.
    fn leaf(&mut self, leaf: Leaf) -> Result<Shape, NeedsNames> {
        match self.learner.node(self.id) {
            Node::Leaf(known) if *known == leaf => {}
            Node::Unknown => self.learner.set(self.id, Node::Leaf(leaf)),
            _ => return Err(SEVERAL_KINDS),
        }
        Ok(Shape::leaf(leaf))
    }

    /// Starts a struct with this `name`, or a tuple if there is none. The value declares `len` fields.
    fn parts(
        self,
        len: usize,
        name: Option<&'static str>,
        shape: shape::Parts,
    ) -> Result<Parts<'a>, NeedsNames> {
        let Site { learner, id, place } = self;
        let agrees_with_node = match (learner.node(id), name) {
            (Node::Unknown, _) => {
                // The fields are added one by one, as they are serialized.
                let node = match name {
                    Some(name) => Node::Struct(name.into(), Vec::new()),
                    None => Node::Tuple(Vec::new()),
                };
                learner.set(id, node);
                learner.counts[id as usize].declared_fields = len;
                true
            }
            (Node::Tuple(_), None) => learner.counts[id as usize].declared_fields == len,
            (Node::Struct(known, _), Some(name)) => {
                known == name && learner.counts[id as usize].declared_fields == len
            }
            _ => false,
        };

        learner.enter()?;
        if !agrees_with_node {
            return Err(SEVERAL_KINDS);
        }
        Ok(Parts::new(learner, id, place, len, shape))
    }

    /// Starts a list or a map. `empty` is the node for it while nothing is known of its elements.
    fn elements(self, len: Option<usize>, empty: Node) -> Result<Elements<'a>, NeedsNames> {
        // postcard writes the length before the elements.
        if len.is_none() {
            return Err(NO_LENGTH);
        }

        let Site { learner, id, place } = self;
        match (learner.node(id), &empty) {
            (Node::List(_), Node::List(_)) | (Node::Map(_), Node::Map(_)) => {}
            (Node::Unknown, _) => learner.set(id, empty),
            _ => return Err(SEVERAL_KINDS),
        }

        learner.enter()?;
        Ok(Elements { learner, id, place, last_key: 0, last_content: 0 })
    }

    /// Returns the site for the content of a variant. If the variant is new, `content_id` provides the node for it.
    fn variant(
        self,
        number: u32,
        name: &'static str,
        content_id: impl FnOnce(&mut Learner) -> Result<Id, NeedsNames>,
    ) -> Result<Site<'a>, NeedsNames> {
        let Site { learner, id, place } = self;
        let place = place.inner(number.into());
        if *learner.node(id) == Node::Unknown {
            learner.set(id, Node::Enum(Vec::new()));
        }
        let Node::Enum(variants) = learner.node(id) else {
            return Err(SEVERAL_KINDS);
        };

        if let Some(known) = variants.iter().find(|known| known.number == number) {
            if known.name != name {
                return Err(SEVERAL_KINDS);
            }
            let content = known.content;
            return Ok(Site { learner, id: content, place });
        }

        // `content_id` may add nodes, so the enum is looked up again afterwards.
        let content = content_id(learner)?;
        if let Node::Enum(variants) = learner.node(id) {
            variants.push(Variant { number, name: name.into(), content });
        }
        learner.changed.push(id);
        Ok(Site { learner, id: content, place })
    }
}

/// Implements the methods for primitive values, each with the [`Leaf`] that it learns.
macro_rules! leaves {
    ($($name:ident($type:ty) => $leaf:ident;)*) => {
        $(
            fn $name(mut self, _: $type) -> Result<Shape, NeedsNames> {
                self.leaf(Leaf::$leaf)
            }
        )*
    };
}

impl<'a> Serializer for Site<'a> {
    type Ok = Shape;
    type Error = NeedsNames;
    type SerializeSeq = Elements<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Elements<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    leaves! {
        serialize_bool(bool) => Bool;
        serialize_i8(i8) => I8;
        serialize_i16(i16) => I16;
        serialize_i32(i32) => I32;
        serialize_i64(i64) => I64;
        serialize_i128(i128) => I128;
        serialize_u8(u8) => U8;
        serialize_u16(u16) => U16;
        serialize_u32(u32) => U32;
        serialize_u64(u64) => U64;
        serialize_u128(u128) => U128;
        serialize_f32(f32) => F32;
        serialize_f64(f64) => F64;
        serialize_char(char) => Char;
        serialize_str(&str) => Str;
        serialize_bytes(&[u8]) => Bytes;
        serialize_unit_struct(&'static str) => Unit;
    }

    fn serialize_unit(mut self) -> Result<Shape, NeedsNames> {
        self.leaf(Leaf::Unit)
    }

    /// Records only the kind, so the string does not need to be formatted.
    fn collect_str<T: Display + ?Sized>(mut self, _: &T) -> Result<Shape, NeedsNames> {
        self.leaf(Leaf::Str)
    }

    fn serialize_none(self) -> Result<Shape, NeedsNames> {
        match self.learner.node(self.id) {
            Node::Option(_) => {}
            Node::Unknown => self.learner.set(self.id, Node::Option(None)),
            _ => return Err(SEVERAL_KINDS),
        }
        Ok(Shape::OPTION)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, NeedsNames> {
        let Site { learner, id, place } = self;
        let content = match learner.node(id) {
            Node::Option(Some(content)) => *content,
            Node::Option(None) | Node::Unknown => {
                let content = learner.id_of::<T>()?;
                learner.set(id, Node::Option(Some(content)));
                content
            }
            _ => return Err(SEVERAL_KINDS),
        };

        let content_shape = learner.learn_nested(content, place, value)?;
        learner.branches.add(place.inner(CONTENT), content_shape.get());
        Ok(Shape::OPTION)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Shape, NeedsNames> {
        let Site { learner, id, place } = self;
        let content = match learner.node(id) {
            Node::Newtype(content) => *content,
            Node::Unknown => {
                let content = learner.id_of::<T>()?;
                learner.set(id, Node::Newtype(content));
                content
            }
            _ => return Err(SEVERAL_KINDS),
        };

        let content_shape = learner.learn_nested(content, place, value)?;
        Ok(shape::Parts::NEWTYPE.with(content_shape).end())
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
    ) -> Result<Shape, NeedsNames> {
        let mut content = self.variant(number, name, Learner::add_unknown)?;
        content.leaf(Leaf::Unit)?;
        Ok(content
            .learner
            .end_variant(content.place, shape::Parts::of_variant(number, name)))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
        value: &T,
    ) -> Result<Shape, NeedsNames> {
        let Site { learner, id, place } = self.variant(number, name, Learner::id_of::<T>)?;
        let content_shape = learner.learn_nested(id, place, value)?;
        Ok(learner.end_variant(place, shape::Parts::of_variant(number, name).with(content_shape)))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Parts<'a>, NeedsNames> {
        let content = self.variant(number, name, Learner::add_unknown)?;
        content.parts(len, None, shape::Parts::of_tuple_variant(number, name, len))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        number: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Parts<'a>, NeedsNames> {
        let content = self.variant(number, name, Learner::add_unknown)?;
        content.parts(len, Some(name), shape::Parts::of_struct_variant(number, name, len))
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Elements<'a>, NeedsNames> {
        self.elements(len, Node::List(None))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Elements<'a>, NeedsNames> {
        self.elements(len, Node::Map(None))
    }

    fn serialize_tuple(self, len: usize) -> Result<Parts<'a>, NeedsNames> {
        self.parts(len, None, shape::Parts::of_tuple(len))
    }

    fn serialize_tuple_struct(self, _: &'static str, len: usize) -> Result<Parts<'a>, NeedsNames> {
        self.parts(len, None, shape::Parts::of_tuple(len))
    }

    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Parts<'a>, NeedsNames> {
        self.parts(len, Some(name), shape::Parts::of_struct(name, len))
    }

    /// Must match postcard, which encodes the same value.
    fn is_human_readable(&self) -> bool {
        false
    }
}
