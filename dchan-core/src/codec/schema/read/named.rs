//! Reads values in the self-describing [names] encoding.

use serde::Deserialize;

use super::{Entries, Input, Items, Misfit, Part, TypeRef, misfit};
use crate::codec::schema::{Leaf, names};

impl<'de> Input<'de> {
    /// Reads the header of a value in the names encoding. `tag` is its first byte, if the caller has already read it.
    pub(super) fn begin_named_part(&mut self, tag: Option<u8>) -> Result<(), Misfit> {
        let tag = match tag {
            Some(tag) => tag,
            None => u8::deserialize(&mut self.bytes)?,
        };

        self.part = match tag {
            names::NONE => Part::None,
            names::SOME => Part::Some(TypeRef::Inline),
            names::LIST | names::TUPLE => Part::Items(Items::Named),
            names::MAP => Part::Entries(Entries::NamedMap),
            names::STRUCT => match self.read_name()? {
                Some(name) => Part::Entries(Entries::NamedFields(name)),
                None => return misfit("it has a struct without a name"),
            },
            names::VARIANT => match self.read_name()? {
                Some(name) => Part::Variant { name, number: None, content: TypeRef::Inline },
                None => return misfit("it has a variant without a name"),
            },
            _ => match Leaf::ALL.get(usize::from(tag)) {
                Some(leaf) => Part::Leaf(*leaf),
                None => return misfit("it has a value of an unknown kind"),
            },
        };
        Ok(())
    }

    /// Reads a name, which is either spelled out or refers to an earlier one. `None` at the end of the fields.
    pub(super) fn read_name(&mut self) -> Result<Option<&'de str>, Misfit> {
        match u32::deserialize(&mut self.bytes)? {
            names::NEW_NAME => {
                let name = <&str>::deserialize(&mut self.bytes)?;
                self.names.push(name);
                Ok(Some(name))
            }
            names::NO_NAME => Ok(None),
            number => {
                let index = (number - names::FIRST_NAME) as usize;
                let Some(&name) = self.names.get(index) else {
                    return misfit("it refers to a name that it does not have");
                };
                self.spend_steps_on_name(name)?;
                Ok(Some(name))
            }
        }
    }
}
