//! Types that are made at run time, and make the calls to serde that derived code makes. Their values are kept as JSON.

use std::{cell::Cell, fmt, hint::black_box};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{
        DeserializeSeed, EnumAccess, Error, IgnoredAny, MapAccess, SeqAccess, VariantAccess,
        Visitor,
    },
    ser::{SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple},
};
use serde_json::{Map, Value, json};

/// The name of the struct around each message.
pub(super) const ROOT: &str = "GeneratedMessage";

/// The most different types within one.
pub(super) const MAX_TYPES: usize = 16;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Type {
    /// The content of a variant that has none.
    Unit,
    Bool,
    U8,
    I8,
    U32,
    I32,
    U64,
    Char,
    Text,
    Option(Box<Type>),
    List(Box<Type>),
    Map(Box<Type>),
    Tuple(Vec<Type>),
    /// As the content of a variant, it stands for the fields of that.
    Struct(&'static str, Vec<Member>),
    Enum(Vec<Member>),
}

/// A field or a variant.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Member {
    pub(super) name: &'static str,
    pub(super) alias: Option<&'static str>,
    pub(super) has_default: bool,
    pub(super) of: Type,
}

impl Type {
    /// Adds this type and those within it to `all`, each once.
    pub(super) fn collect<'a>(&'a self, all: &mut Vec<&'a Self>) {
        if !all.contains(&self) {
            all.push(self);
        }
        match self {
            Self::Option(of) | Self::List(of) | Self::Map(of) => of.collect(all),
            Self::Tuple(parts) => parts.iter().for_each(|part| part.collect(all)),
            Self::Struct(_, members) | Self::Enum(members) => {
                members.iter().for_each(|member| member.of.collect(all));
            }
            _ => {}
        }
    }
}

/// A message. Its type is a struct.
#[derive(Clone, Debug)]
pub(super) struct Sent(pub(super) &'static Type, pub(super) Value);

/// A part of a message. `all`: the types in the message.
#[derive(Clone, Copy)]
struct Part<'a> {
    all: &'a [&'a Type],
    of: &'a Type,
    value: &'a Value,
}

/// Gives each type of a message a Rust type of its own, as schemas tell types apart by their code.
struct Nth<'a, const N: usize>(Part<'a>);

/// Evaluates `$call` with a part as the Rust type that stands for its type.
macro_rules! typed {
    ($part:expr, |$typed:ident| $call:expr) => {
        typed!($part, $typed, $call, 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15)
    };
    ($part:expr, $typed:ident, $call:expr, $($n:literal)*) => {{
        let part = $part;
        match part.all.iter().position(|known| *known == part.of) {
            $(Some($n) => { let $typed = &Nth::<$n>(part); $call })*
            _ => unreachable!("there are at most {MAX_TYPES} types"),
        }
    }};
}

impl Serialize for Sent {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut all = Vec::new();
        self.0.collect(&mut all);
        Part { all: &all, of: self.0, value: &self.1 }.write(to)
    }
}

impl<const N: usize> Serialize for Nth<'_, N> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        // The compiler would merge equal functions.
        black_box(N);
        self.0.write(to)
    }
}

impl<'a> Part<'a> {
    fn with(self, of: &'a Type, value: &'a Value) -> Self {
        Self { of, value, ..self }
    }

    fn write<S: Serializer>(self, to: S) -> Result<S::Ok, S::Error> {
        let value = self.value;
        match self.of {
            Type::Unit => to.serialize_unit(),
            Type::Bool => to.serialize_bool(value.as_bool().unwrap()),
            Type::U8 => to.serialize_u8(u8::deserialize(value).unwrap()),
            Type::I8 => to.serialize_i8(i8::deserialize(value).unwrap()),
            Type::U32 => to.serialize_u32(u32::deserialize(value).unwrap()),
            Type::I32 => to.serialize_i32(i32::deserialize(value).unwrap()),
            Type::U64 => to.serialize_u64(u64::deserialize(value).unwrap()),
            Type::Char => to.serialize_char(char::deserialize(value).unwrap()),
            Type::Text => to.serialize_str(value.as_str().unwrap()),
            Type::Option(_) if value.is_null() => to.serialize_none(),
            Type::Option(of) => typed!(self.with(of, value), |part| to.serialize_some(part)),
            Type::List(of) => {
                let items = value.as_array().unwrap();
                let mut list = to.serialize_seq(Some(items.len()))?;
                for item in items {
                    typed!(self.with(of, item), |part| list.serialize_element(part))?;
                }
                list.end()
            }
            Type::Map(of) => {
                let entries = value.as_object().unwrap();
                let mut map = to.serialize_map(Some(entries.len()))?;
                for (key, value) in entries {
                    map.serialize_key(key)?;
                    typed!(self.with(of, value), |part| map.serialize_value(part))?;
                }
                map.end()
            }
            Type::Tuple(parts) => {
                let mut tuple = to.serialize_tuple(parts.len())?;
                for (at, of) in parts.iter().enumerate() {
                    typed!(self.with(of, &value[at]), |part| tuple.serialize_element(part))?;
                }
                tuple.end()
            }
            Type::Struct(name, members) => {
                let mut fields = to.serialize_struct(name, members.len())?;
                for Member { name, of, .. } in members {
                    typed!(self.with(of, &value[name]), |part| fields.serialize_field(name, part))?;
                }
                fields.end()
            }
            Type::Enum(variants) => self.write_variant(variants, to),
        }
    }

    fn write_variant<S: Serializer>(
        self,
        variants: &'a [Member],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let (name, value) = self.value.as_object().unwrap().iter().next().unwrap();
        let at = variants.iter().position(|variant| variant.name == name).unwrap();
        let (Member { name, of, .. }, at) = (&variants[at], at as u32);
        match of {
            Type::Unit => to.serialize_unit_variant("Enum", at, name),
            Type::Struct(_, members) => {
                let mut fields = to.serialize_struct_variant("Enum", at, name, members.len())?;
                for Member { name, of, .. } in members {
                    typed!(self.with(of, &value[name]), |part| fields.serialize_field(name, part))?;
                }
                fields.end()
            }
            _ => typed!(self.with(of, value), |part| to
                .serialize_newtype_variant("Enum", at, name, part)),
        }
    }
}

thread_local! {
    /// The type as which this thread decodes a [`Received`].
    pub(super) static RECEIVED: Cell<&'static Type> = const { Cell::new(&Type::Unit) };
}

/// A message that was decoded. A field that has got its default is the text "default".
#[derive(Debug)]
pub(super) struct Received(pub(super) Value);

impl<'de> Deserialize<'de> for Received {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        RECEIVED.get().deserialize(from).map(Self)
    }
}

/// The names that derived code lists: those of each member, sorted. Equal lists are allocated once.
fn names(members: &[Member]) -> &'static [&'static str] {
    static LISTS: parking_lot::Mutex<std::collections::BTreeSet<&[&str]>> =
        parking_lot::Mutex::new(std::collections::BTreeSet::new());
    let sorted = |member: &Member| {
        let mut names: Vec<_> = member.alias.into_iter().chain([member.name]).collect();
        names.sort_unstable();
        names
    };
    let names: Vec<_> = members.iter().flat_map(sorted).collect();
    let mut lists = LISTS.lock();
    let list = lists.get(&names[..]).copied().unwrap_or_else(|| names.leak());
    lists.insert(list);
    list
}

impl<'de> DeserializeSeed<'de> for &Type {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        match self {
            Type::Unit => <()>::deserialize(from).map(Value::from),
            Type::Bool => bool::deserialize(from).map(Value::from),
            Type::U8 => u8::deserialize(from).map(Value::from),
            Type::I8 => i8::deserialize(from).map(Value::from),
            Type::U32 => u32::deserialize(from).map(Value::from),
            Type::I32 => i32::deserialize(from).map(Value::from),
            Type::U64 => u64::deserialize(from).map(Value::from),
            Type::Char => char::deserialize(from).map(|char| json!(char)),
            Type::Text => String::deserialize(from).map(Value::from),
            Type::Option(_) => from.deserialize_option(self),
            Type::List(_) => from.deserialize_seq(self),
            Type::Map(_) => from.deserialize_map(self),
            Type::Tuple(parts) => from.deserialize_tuple(parts.len(), self),
            Type::Struct(name, fields) => from.deserialize_struct(name, names(fields), self),
            Type::Enum(variants) => from.deserialize_enum("Enum", names(variants), self),
        }
    }
}

impl<'de> Visitor<'de> for &Type {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("another type")
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        if matches!(self, Type::Option(_)) {
            Ok(Value::Null)
        } else {
            Err(E::custom("no option"))
        }
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        let Type::Option(of) = self else {
            return Err(Error::custom("no option"));
        };
        of.deserialize(from)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let too_short = || Error::custom("too short");
        match self {
            Type::List(of) => {
                std::iter::from_fn(|| seq.next_element_seed(&**of).transpose()).collect()
            }
            Type::Tuple(parts) => parts
                .iter()
                .map(|of| seq.next_element_seed(of)?.ok_or_else(too_short))
                .collect(),
            Type::Struct(_, fields) => {
                let next = |field: &Member| {
                    let default = field.has_default.then(|| json!("default"));
                    let value = seq.next_element_seed(&field.of)?.or(default);
                    Ok((field.name, value.ok_or_else(too_short)?))
                };
                fields.iter().map(next).collect()
            }
            _ => Err(Error::custom("no list")),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut values = Map::new();
        match self {
            Type::Map(of) => {
                while let Some(key) = map.next_key()? {
                    values.insert(key, map.next_value_seed(&**of)?);
                }
            }
            Type::Struct(_, fields) => {
                while let Some(index) = map.next_key_seed(Identifier(fields))? {
                    let Some(Member { name, of, .. }) = fields.get(index as usize) else {
                        map.next_value::<IgnoredAny>()?;
                        continue;
                    };
                    if values.insert((*name).into(), map.next_value_seed(of)?).is_some() {
                        return Err(Error::duplicate_field(name));
                    }
                }
                for field in fields {
                    let missing = match field {
                        _ if values.contains_key(field.name) => continue,
                        Member { has_default: true, .. } => json!("default"),
                        Member { of: Type::Option(_), .. } => Value::Null,
                        _ => return Err(Error::missing_field(field.name)),
                    };
                    values.insert(field.name.into(), missing);
                }
            }
            _ => return Err(Error::custom("no map")),
        }
        Ok(values.into())
    }

    fn visit_enum<A: EnumAccess<'de>>(self, of: A) -> Result<Value, A::Error> {
        let Type::Enum(variants) = self else {
            return Err(Error::custom("no enum"));
        };
        let (index, content) = of.variant_seed(Identifier(variants))?;
        let Member { name, of, .. } =
            variants.get(index as usize).ok_or_else(|| Error::custom("unknown variant"))?;
        let value = match of {
            Type::Unit => content.unit_variant().map(Value::from),
            Type::Struct(_, fields) => content.struct_variant(names(fields), of),
            _ => content.newtype_variant_seed(of),
        };
        Ok(json!({ *name: value? }))
    }
}

/// Finds a field or variant by its name or number.
struct Identifier<'a>(&'a [Member]);

/// The place of a member. Derived code has an enum for it, too.
#[derive(Clone, Copy)]
enum Index {
    I0,
    I1,
    I2,
    I3,
    I4,
    I5,
    I6,
    I7,
    Unknown,
}

impl<'de> DeserializeSeed<'de> for Identifier<'_> {
    type Value = Index;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Index, D::Error> {
        from.deserialize_identifier(self)
    }
}

impl Visitor<'_> for Identifier<'_> {
    type Value = Index;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name or a number")
    }

    fn visit_u64<E: Error>(self, at: u64) -> Result<Index, E> {
        use Index::*;
        let all = [I0, I1, I2, I3, I4, I5, I6, I7];
        Ok(all[..self.0.len()].get(at as usize).copied().unwrap_or(Unknown))
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Index, E> {
        let at = self
            .0
            .iter()
            .position(|member| member.name == name || member.alias == Some(name));
        self.visit_u64(at.map_or(u64::MAX, |at| at as u64))
    }
}
