//! Learns the contents of structs, tuples, lists and maps.

use std::any::type_name;

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant,
};

use super::{LEFT_OUT, Learner, SEVERAL_KINDS, Varies};
use crate::codec::{
    schema::{Id, Node},
    shape::{self, Sequence, Shape},
};

/// The fields of a struct or a tuple.
pub(in crate::codec::schema) struct Parts<'a> {
    learner: &'a mut Learner,
    id: Id,
    at: usize,
    len: usize,
    shape: shape::Parts,
}

/// The elements of a list or a map.
pub(in crate::codec::schema) struct Elements<'a> {
    pub(super) learner: &'a mut Learner,
    pub(super) id: Id,
    pub(super) shape: shape::Parts,
    pub(super) elements: Sequence,
    /// The shape of the last key.
    pub(super) key: u64,
}

impl SerializeSeq for Elements<'_> {
    type Ok = Shape;
    type Error = Varies;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Varies> {
        let id = match self.learner.node(self.id) {
            Node::List(Some(id)) => *id,
            _ => {
                let id = self.learner.place_of::<T>()?;
                self.learner.set(self.id, Node::List(Some(id)));
                id
            }
        };
        let element = self.learner.part(id, value)?;
        self.elements.add(element.get());
        Ok(())
    }

    fn end(self) -> Result<Shape, Varies> {
        self.learner.depth += 1;
        Ok(self.shape.with_elements(&self.elements).end())
    }
}

impl SerializeMap for Elements<'_> {
    type Ok = Shape;
    type Error = Varies;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Varies> {
        let id = match self.learner.node(self.id) {
            Node::Map(Some((id, _))) => *id,
            _ => {
                let id = self.learner.place_of::<T>()?;
                let value = self.learner.add()?;
                self.learner.set(self.id, Node::Map(Some((id, value))));
                id
            }
        };
        self.key = self.learner.part(id, key)?.get();
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Varies> {
        let Node::Map(Some((key, mut id))) = *self.learner.node(self.id) else {
            return Err(SEVERAL_KINDS);
        };
        if *self.learner.node(id) == Node::Unknown {
            id = self.learner.place_of::<T>()?;
            self.learner.set(self.id, Node::Map(Some((key, id))));
        }
        let value = self.learner.part(id, value)?;
        self.elements.add_entry(self.key, value);
        Ok(())
    }

    fn end(self) -> Result<Shape, Varies> {
        self.learner.depth += 1;
        Ok(self.shape.with_elements(&self.elements).end())
    }
}

impl<'a> Parts<'a> {
    pub(super) fn new(learner: &'a mut Learner, id: Id, len: usize, shape: shape::Parts) -> Self {
        Self { learner, id, at: 0, len, shape }
    }

    /// Learns from the next field. `name` is `None` for a tuple field.
    fn part<T: Serialize + ?Sized>(
        &mut self,
        name: Option<&'static str>,
        value: &T,
    ) -> Result<(), Varies> {
        let at = self.at;
        self.at += 1;
        if at >= self.len {
            return Err(SEVERAL_KINDS);
        }
        let known = match (self.learner.node(self.id), name) {
            (Node::Tuple(parts), None) => parts.get(at).copied(),
            (Node::Struct(_, fields), Some(name)) => match fields.get(at) {
                Some((known, id)) if known == name => Some(*id),
                Some(_) => return Err(SEVERAL_KINDS),
                None => None,
            },
            _ => return Err(SEVERAL_KINDS),
        };
        let id = match known {
            Some(id) => id,
            None => self.add_part::<T>(name)?,
        };
        let part = self.learner.part(id, value)?;
        self.shape = name.map_or(self.shape, |name| self.shape.with_name(name)).with(part);
        Ok(())
    }

    /// Adds a field that no earlier value had.
    fn add_part<T: Serialize + ?Sized>(
        &mut self,
        name: Option<&'static str>,
    ) -> Result<Id, Varies> {
        let id = self.learner.place_of::<T>()?;
        match (self.learner.node(self.id), name) {
            (Node::Tuple(parts), None) => parts.push(id),
            (Node::Struct(_, fields), Some(name)) => fields.push((name.into(), id)),
            _ => return Err(SEVERAL_KINDS),
        }
        self.learner.changed.push(self.id);
        Ok(id)
    }

    fn finish(self) -> Result<Shape, Varies> {
        self.learner.depth += 1;
        if self.at == self.len {
            Ok(self.shape.end())
        } else {
            Err(SEVERAL_KINDS)
        }
    }
}

macro_rules! parts {
    ($($part:ident: $name:ident;)*) => {
        $(
            impl $part for Parts<'_> {
                type Ok = Shape;
                type Error = Varies;

                fn $name<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Varies> {
                    self.part(None, value)
                }

                fn end(self) -> Result<Shape, Varies> {
                    self.finish()
                }
            }
        )*
    };
}

parts! {
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
}

impl SerializeStruct for Parts<'_> {
    type Ok = Shape;
    type Error = Varies;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Varies> {
        // In derived code, only the tag of `#[serde(tag = …)]` is a bare `str`. Deserializers of such types buffer the
        // value, and then expect the human-readable form.
        if type_name::<T>() == "str" {
            return Err(Varies("it has a tag among its fields"));
        }
        self.part(Some(name), value)
    }

    fn skip_field(&mut self, _: &'static str) -> Result<(), Varies> {
        Err(LEFT_OUT)
    }

    fn end(self) -> Result<Shape, Varies> {
        self.finish()
    }
}

impl SerializeStructVariant for Parts<'_> {
    type Ok = Shape;
    type Error = Varies;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Varies> {
        self.part(Some(name), value)
    }

    fn skip_field(&mut self, _: &'static str) -> Result<(), Varies> {
        Err(LEFT_OUT)
    }

    fn end(self) -> Result<Shape, Varies> {
        self.finish()
    }
}
