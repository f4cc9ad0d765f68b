use std::sync::LazyLock;

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{SeqAccess, Visitor},
    ser::SerializeStruct,
};

use super::{Order, TypeMatch, order, sent};

/// A struct with 300 fields, of which the first one is an [`Order`].
#[derive(Debug)]
struct Wide;

static NAMES: LazyLock<Vec<&'static str>> = LazyLock::new(|| {
    (0..300)
        .map(|number| &*Box::leak(format!("field_{number}").into_boxed_str()))
        .collect()
});

impl Serialize for Wide {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Wide", NAMES.len())?;
        fields.serialize_field(NAMES[0], &order())?;
        NAMES[1..].iter().try_for_each(|name| fields.serialize_field(name, &1u8))?;
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Wide {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct All;
        impl<'de> Visitor<'de> for All {
            type Value = Wide;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a struct")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Wide, A::Error> {
                fields.next_element::<Order>()?;
                while fields.next_element::<u8>()?.is_some() {}
                Ok(Wide)
            }
        }
        deserializer.deserialize_struct("Wide", &NAMES, All)
    }
}

#[test]
fn a_struct_with_very_many_fields_fits_itself() {
    assert_eq!(sent::<Wide>(&Wide), TypeMatch::Fits);
}
