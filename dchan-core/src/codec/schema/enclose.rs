//! Describes a struct whose last field is an encoded message, as in a dead letter, without decoding that message.

use postcard::take_from_bytes;
use serde::Serialize;

use super::{Described, Id, Node, learn::Learner};

impl Described {
    /// Wraps the message in a struct called `name`, as its last field `field`. `others` is a struct that holds the
    /// preceding fields. Returns `None` if their schema cannot be learned.
    pub(crate) fn enclose<T: Serialize>(self, others: &T, name: &str, field: &str) -> Option<Self> {
        // The types of `others` come first, because the first type of a schema is that of the whole message. The types
        // of the enclosed message follow them, from `offset` on.
        let (mut entries, _branches) = Learner::default().learn(others).ok()?;
        let offset = entries.len() as Id;
        let (_, Node::Struct(struct_name, fields)) = entries.first_mut()? else {
            return None;
        };
        *struct_name = name.into();
        fields.push((field.into(), offset));

        let mut unread = &self.schema[..];
        while !unread.is_empty() {
            let ((id, mut node), rest) = take_from_bytes::<(Id, Node)>(unread).ok()?;
            node.shift(offset);
            entries.push((id + offset, node));
            unread = rest;
        }

        let mut schema = Vec::new();
        for entry in &entries {
            schema.extend(postcard::to_vec(entry).ok()?);
        }

        // postcard writes a struct as its fields in a row, so the message only needs to be appended.
        let first_fields = postcard::to_vec(others).ok()?;
        let message = [first_fields, self.message].concat();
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
            Self::Map(Some((key, value))) => {
                *key += by;
                *value += by;
            }
            Self::Tuple(ids) => {
                for id in ids {
                    *id += by;
                }
            }
            Self::Struct(_, fields) => {
                for (_, id) in fields {
                    *id += by;
                }
            }
            Self::Enum(variants) => {
                for variant in variants {
                    variant.content += by;
                }
            }
        }
    }
}
