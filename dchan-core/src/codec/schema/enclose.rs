//! Describes a struct whose last field is an encoded message.

use postcard::take_from_bytes;
use serde::Serialize;

use super::{Described, Id, Node, learn::Learner};

impl Described {
    /// Wraps the message in a struct called `name`, as its last field `field`. `others` is a struct that holds the
    /// preceding fields. Returns `None` if their schema cannot be learned.
    pub(crate) fn enclose<T: Serialize>(self, others: &T, name: &str, field: &str) -> Option<Self> {
        let (mut nodes, _) = Learner::default().learn(others).ok()?;
        let first = nodes.len() as Id;
        let (_, Node::Struct(outer, fields)) = nodes.first_mut()? else {
            return None;
        };
        *outer = name.into();
        fields.push((field.into(), first));
        let mut rest = &self.schema[..];
        while !rest.is_empty() {
            let ((id, mut node), behind) = take_from_bytes::<(Id, Node)>(rest).ok()?;
            node.shift(first);
            nodes.push((id + first, node));
            rest = behind;
        }
        let mut schema = Vec::new();
        for entry in &nodes {
            schema.extend(postcard::to_allocvec(entry).ok()?);
        }
        let message = [postcard::to_allocvec(others).ok()?, self.message].concat();
        Some(Self { schema, message })
    }
}

impl Node {
    /// Adds `by` to the index of each type that this node refers to.
    fn shift(&mut self, by: Id) {
        match self {
            Self::Unknown
            | Self::Leaf(_)
            | Self::Named
            | Self::Option(None)
            | Self::List(None)
            | Self::Map(None) => {}
            Self::Option(Some(id)) | Self::List(Some(id)) | Self::Newtype(id) => *id += by,
            Self::Map(Some((key, value))) => (*key, *value) = (*key + by, *value + by),
            Self::Tuple(ids) => ids.iter_mut().for_each(|id| *id += by),
            Self::Struct(_, fields) => fields.iter_mut().for_each(|(_, id)| *id += by),
            Self::Enum(variants) => variants.iter_mut().for_each(|variant| variant.content += by),
        }
    }
}
