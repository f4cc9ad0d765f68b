//! Learns the contents of structs, tuples, lists and maps.
//!
//! A *node* describes one type in the schema, and a *shape* is a hash of a value's serialize calls. Each `end` gives
//! back the level of `depth` that `Learner::enter` took when the value began.

use std::any::type_name;

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant,
};

use super::{LEFT_OUT, Learner, NeedsNames, SEVERAL_KINDS};
use crate::codec::{
    branch::Place,
    schema::{Id, Node},
    shape::{self, CONTENT, KEY, Shape},
};

/// The fields of a struct or a tuple.
pub(in crate::codec::schema) struct Parts<'a> {
    learner: &'a mut Learner,
    /// The node of the struct or tuple.
    id: Id,
    place: Place,
    /// The index of the next field.
    at: usize,
    /// The number of fields that the value has declared.
    len: usize,
    shape: shape::Parts,
}

/// The elements of a list or a map.
pub(in crate::codec::schema) struct Elements<'a> {
    pub(super) learner: &'a mut Learner,
    /// The node of the list or map.
    pub(super) id: Id,
    pub(super) place: Place,
    /// The shapes of the last key, and of the last element or value. 0 before the first.
    pub(super) last_key: u64,
    pub(super) last_content: u64,
}

impl SerializeSeq for Elements<'_> {
    type Ok = Shape;
    type Error = NeedsNames;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), NeedsNames> {
        let element_id = match self.learner.node(self.id) {
            Node::List(Some(element_id)) => *element_id,
            _ => {
                let element_id = self.learner.id_of::<T>()?;
                self.learner.set(self.id, Node::List(Some(element_id)));
                element_id
            }
        };

        let place = self.place.inner(CONTENT);
        let shape = self.learner.learn_part(element_id, place, value)?;
        self.learner.branches.add_element(place, shape.get(), &mut self.last_content);
        Ok(())
    }

    fn end(self) -> Result<Shape, NeedsNames> {
        self.learner.depth += 1;
        Ok(Shape::LIST)
    }
}

impl SerializeMap for Elements<'_> {
    type Ok = Shape;
    type Error = NeedsNames;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), NeedsNames> {
        let key_id = match self.learner.node(self.id) {
            Node::Map(Some((key_id, _))) => *key_id,
            _ => {
                // Only `serialize_value` gets to see the type of the values. Until then, they have an unknown node.
                let key_id = self.learner.id_of::<T>()?;
                let placeholder = self.learner.add_unknown()?;
                self.learner.set(self.id, Node::Map(Some((key_id, placeholder))));
                key_id
            }
        };

        let place = self.place.inner(KEY);
        let shape = self.learner.learn_part(key_id, place, key)?;
        self.learner.branches.add_element(place, shape.get(), &mut self.last_key);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), NeedsNames> {
        let Node::Map(Some((key_id, mut value_id))) = *self.learner.node(self.id) else {
            return Err(SEVERAL_KINDS);
        };

        // The first value replaces the placeholder that `serialize_key` has added.
        if *self.learner.node(value_id) == Node::Unknown {
            value_id = self.learner.id_of::<T>()?;
            self.learner.set(self.id, Node::Map(Some((key_id, value_id))));
        }

        let place = self.place.inner(CONTENT);
        let shape = self.learner.learn_part(value_id, place, value)?;
        self.learner.branches.add_element(place, shape.get(), &mut self.last_content);
        Ok(())
    }

    fn end(self) -> Result<Shape, NeedsNames> {
        self.learner.depth += 1;
        Ok(Shape::MAP)
    }
}

impl<'a> Parts<'a> {
    pub(super) fn new(
        learner: &'a mut Learner,
        id: Id,
        place: Place,
        len: usize,
        shape: shape::Parts,
    ) -> Self {
        Self { learner, id, place, at: 0, len, shape }
    }

    /// Learns from the next field. `name` is `None` for a tuple field.
    fn learn_field<T: Serialize + ?Sized>(
        &mut self,
        name: Option<&'static str>,
        value: &T,
    ) -> Result<(), NeedsNames> {
        let at = self.at;
        self.at += 1;
        if at >= self.len {
            return Err(SEVERAL_KINDS);
        }

        // A field that an earlier value had at this index must have the same name.
        let known_id = match (self.learner.node(self.id), name) {
            (Node::Tuple(parts), None) => parts.get(at).copied(),
            (Node::Struct(_, fields), Some(name)) => match fields.get(at) {
                Some((known, id)) if known == name => Some(*id),
                Some(_) => return Err(SEVERAL_KINDS),
                None => None,
            },
            _ => return Err(SEVERAL_KINDS),
        };
        let id = match known_id {
            Some(id) => id,
            None => self.add_field::<T>(name)?,
        };

        let field_shape = self.learner.learn_part(id, self.place.inner(at as u64), value)?;
        if let Some(name) = name {
            self.shape = self.shape.with_name(name);
        }
        self.shape = self.shape.with(field_shape);
        Ok(())
    }

    /// Adds a field that no earlier value had.
    fn add_field<T: Serialize + ?Sized>(
        &mut self,
        name: Option<&'static str>,
    ) -> Result<Id, NeedsNames> {
        let id = self.learner.id_of::<T>()?;
        match (self.learner.node(self.id), name) {
            (Node::Tuple(parts), None) => parts.push(id),
            (Node::Struct(_, fields), Some(name)) => fields.push((name.into(), id)),
            _ => return Err(SEVERAL_KINDS),
        }
        self.learner.changed.push(self.id);
        Ok(id)
    }

    /// Ends the struct or tuple. Fails if it had fewer fields than it has declared.
    fn finish(&mut self) -> Result<Shape, NeedsNames> {
        self.learner.depth += 1;
        if self.at == self.len {
            Ok(self.shape.end())
        } else {
            Err(SEVERAL_KINDS)
        }
    }

    /// Like [`finish`](Self::finish), for the fields of a variant.
    fn finish_variant(&mut self) -> Result<Shape, NeedsNames> {
        self.finish()?;
        Ok(self.learner.end_variant(self.place, self.shape))
    }
}

/// Implements serde's traits for fields without names.
macro_rules! parts {
    ($($part:ident: $name:ident, $finish:ident;)*) => {
        $(
            impl $part for Parts<'_> {
                type Ok = Shape;
                type Error = NeedsNames;

                fn $name<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), NeedsNames> {
                    self.learn_field(None, value)
                }

                fn end(mut self) -> Result<Shape, NeedsNames> {
                    self.$finish()
                }
            }
        )*
    };
}

parts! {
    SerializeTuple: serialize_element, finish;
    SerializeTupleStruct: serialize_field, finish;
    SerializeTupleVariant: serialize_field, finish_variant;
}

impl SerializeStruct for Parts<'_> {
    type Ok = Shape;
    type Error = NeedsNames;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), NeedsNames> {
        // In derived code, only the tag of `#[serde(tag = …)]` is a bare `str`. Deserializers of such types buffer the
        // value, and then expect the human-readable form.
        if type_name::<T>() == "str" {
            return Err(NeedsNames("it has a tag among its fields"));
        }
        self.learn_field(Some(name), value)
    }

    fn skip_field(&mut self, _: &'static str) -> Result<(), NeedsNames> {
        Err(LEFT_OUT)
    }

    fn end(mut self) -> Result<Shape, NeedsNames> {
        self.finish()
    }
}

impl SerializeStructVariant for Parts<'_> {
    type Ok = Shape;
    type Error = NeedsNames;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), NeedsNames> {
        self.learn_field(Some(name), value)
    }

    fn skip_field(&mut self, _: &'static str) -> Result<(), NeedsNames> {
        Err(LEFT_OUT)
    }

    fn end(mut self) -> Result<Shape, NeedsNames> {
        self.finish_variant()
    }
}
