//! Reads values in the self-describing [names] encoding.

use serde::Deserialize;

use super::{At, Entries, Input, Items, Misfit, Part, misfit};
use crate::codec::schema::{Leaf, names};

impl<'de> Input<'de> {
    /// Reads the header of a value in the names encoding. `tag` is its first byte, if the caller has already read it.
    pub(super) fn named_part(&mut self, tag: Option<u8>) -> Result<Part<'de>, Misfit> {
        let tag = match tag {
            Some(tag) => tag,
            None => u8::deserialize(&mut self.bytes)?,
        };
        Ok(match tag {
            names::NONE => Part::None,
            names::SOME => Part::Some(At::Message),
            names::LIST | names::TUPLE => Part::Items(Items::Named),
            names::MAP => Part::Entries(Entries::NamedMap),
            names::STRUCT => match self.name()? {
                Some(name) => Part::Entries(Entries::NamedFields(name)),
                None => return misfit("it has a struct without a name"),
            },
            names::VARIANT => match self.name()? {
                Some(name) => Part::Variant { name, number: None, content: At::Message },
                None => return misfit("it has a variant without a name"),
            },
            leaf => match Leaf::ALL.get(usize::from(leaf)) {
                Some(leaf) => Part::Leaf(*leaf),
                None => return misfit("it has a value of an unknown kind"),
            },
        })
    }

    /// Reads a name. `None` at the end of the fields.
    pub(super) fn name(&mut self) -> Result<Option<&'de str>, Misfit> {
        match u32::deserialize(&mut self.bytes)? {
            names::NEW_NAME => {
                let name = <&str>::deserialize(&mut self.bytes)?;
                self.names.push(name);
                Ok(Some(name))
            }
            names::NO_NAME => Ok(None),
            at => match self.names.get(at as usize - 2) {
                Some(name) => self.count_name(name).map(Some),
                None => misfit("it refers to a name that it does not have"),
            },
        }
    }
}
