//! Deserializes a name as a map key.

use serde::de::{Deserializer, Visitor, value::BorrowedStrDeserializer};

use super::Misfit;

/// A name used as a map key. If the receiver's keys are not strings, the name is parsed as the key type, as in JSON.
pub(super) struct Name<'a, 'de> {
    pub(super) name: &'de str,
    /// Set to `false` if decoding with postcard alone, without the schema, would give a different result.
    pub(super) is_plain: &'a mut bool,
}

/// Implements the methods that parse the name as a number or a bool. A name that does not parse is passed on as a
/// string, so that the receiver's type can accept it or say what it has expected.
macro_rules! parsed {
    ($($name:ident => $visit:ident($type:ty);)*) => {
        $(
            fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
                *self.is_plain = false;
                match self.name.parse::<$type>() {
                    Ok(value) => visitor.$visit(value),
                    Err(_) => visitor.visit_borrowed_str(self.name),
                }
            }
        )*
    };
}

impl<'de> Deserializer<'de> for Name<'_, 'de> {
    type Error = Misfit;

    parsed! {
        deserialize_bool => visit_bool(bool);
        deserialize_i8 => visit_i8(i8);
        deserialize_i16 => visit_i16(i16);
        deserialize_i32 => visit_i32(i32);
        deserialize_i64 => visit_i64(i64);
        deserialize_i128 => visit_i128(i128);
        deserialize_u8 => visit_u8(u8);
        deserialize_u16 => visit_u16(u16);
        deserialize_u32 => visit_u32(u32);
        deserialize_u64 => visit_u64(u64);
        deserialize_u128 => visit_u128(u128);
        deserialize_f32 => visit_f32(f32);
        deserialize_f64 => visit_f64(f64);
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_borrowed_str(self.name)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        // A later key may be longer, and only the schema can say what is wrong with it.
        *self.is_plain = false;
        visitor.visit_borrowed_str(self.name)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        *self.is_plain = false;
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        *self.is_plain = false;
        BorrowedStrDeserializer::new(self.name).deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier
        ignored_any
    }
}
