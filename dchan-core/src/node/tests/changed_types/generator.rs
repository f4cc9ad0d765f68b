//! Makes pairs of types from a seed, and values of the first one.

use fastrand::Rng;
use serde_json::{Value, json};

use super::dynamic::{MAX_TYPES, Member, ROOT, Sent, Type};

const NAMES: [&str; 16] =
    ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];

/// A type, a later version of it, and messages of the first.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) received: &'static Type,
    pub(super) messages: Vec<Sent>,
}

struct Generator {
    random: Rng,
}

impl Pair {
    pub(super) fn new(seed: u64, messages: usize) -> Self {
        let random = Rng::with_seed(seed);
        let mut generator = Generator { random };
        let sent = loop {
            let (sent, mut all) = (Type::Struct(ROOT, generator.fields(3)), Vec::new());
            sent.collect(&mut all);
            if all.len() <= MAX_TYPES {
                break &*Box::leak(Box::new(sent.clone()));
            }
        };
        let mut received = sent.clone();
        (0..generator.random.u8(1..=3)).for_each(|_| generator.change(&mut received));
        Self {
            received: Box::leak(Box::new(received)),
            messages: (0..messages).map(|_| Sent(sent, generator.value(sent))).collect(),
        }
    }
}

impl Generator {
    fn one_in(&mut self, count: u8) -> bool {
        self.random.u8(..count) == 0
    }

    fn leaf(&mut self) -> Type {
        use Type::*;
        // Equal kinds are frequent, as only these can be mistaken for each other.
        self.random
            .choice([Bool, U8, I8, U32, U32, U32, I32, U64, Char, Text, Text])
            .unwrap()
    }

    fn any(&mut self, depth: u8) -> Type {
        let Some(depth) = depth.checked_sub(1) else {
            return self.leaf();
        };
        match self.random.u8(..13) {
            0 => optional(self.any(depth)),
            1 | 2 => Type::List(self.any(depth).into()),
            3 => Type::Map(self.any(depth).into()),
            4 => Type::Tuple(vec![self.any(depth), self.any(depth)]),
            5 | 6 => Type::Struct("Inner", self.fields(depth)),
            7..=9 => {
                let names = &NAMES[..self.random.usize(2..=4)];
                Type::Enum(names.iter().map(|name| member(name, self.content(depth))).collect())
            }
            _ => self.leaf(),
        }
    }

    fn content(&mut self, depth: u8) -> Type {
        if self.one_in(2) { Type::Unit } else { self.any(depth) }
    }

    fn fields(&mut self, depth: u8) -> Vec<Member> {
        let names = &NAMES[..self.random.usize(1..=4)];
        names.iter().map(|name| member(name, self.any(depth))).collect()
    }

    fn value(&mut self, of: &Type) -> Value {
        let bits = self.random.u64(..) >> self.random.choice([0, 40, 57, 62]).unwrap();
        match of {
            Type::Unit => Value::Null,
            Type::Bool => json!(bits % 2 == 1),
            Type::U8 => json!(bits as u8),
            Type::I8 => json!(bits as i8),
            Type::U32 => json!(bits as u32),
            Type::I32 => json!(bits as i32),
            Type::U64 => json!(bits),
            Type::Char => json!(self.random.choice(['a', 'ü'])),
            Type::Text => json!(self.random.choice(["", "a", "b", "1,2", "tea"])),
            Type::Option(_) if self.one_in(3) => Value::Null,
            Type::Option(of) => self.value(of),
            Type::List(of) => {
                let len = self.random.choice([0, 1, 1, 2, 2, 10]).unwrap();
                (0..len).map(|_| self.value(of)).collect()
            }
            Type::Map(of) => NAMES[..self.random.usize(..3)]
                .iter()
                .map(|key| (*key, self.value(of)))
                .collect(),
            Type::Tuple(parts) => parts.iter().map(|part| self.value(part)).collect(),
            Type::Struct(_, fields) => {
                fields.iter().map(|field| (field.name, self.value(&field.of))).collect()
            }
            Type::Enum(variants) => {
                let variant = self.random.choice(variants).unwrap();
                json!({ variant.name: self.value(&variant.of) })
            }
        }
    }

    /// Makes one change somewhere in a type.
    fn change(&mut self, of: &mut Type) {
        let is_here = self.one_in(3);
        match of {
            // It may have been a text, which fits a list of `u8`.
            Type::List(part) if **part == Type::U64 => {}
            Type::Option(part) | Type::List(part) | Type::Map(part) if !is_here => {
                self.change(part)
            }
            Type::Tuple(parts) => {
                let at = self.random.usize(..parts.len());
                self.change(&mut parts[at]);
            }
            Type::Struct(_, members) | Type::Enum(members) if !is_here => {
                let at = self.random.usize(..members.len());
                self.change(&mut members[at].of);
            }
            Type::Struct(name, _) if *name != ROOT && self.one_in(8) => *name = "Other",
            Type::Struct(name, fields) if *name != ROOT && self.one_in(8) => {
                *of = Type::Tuple(fields.iter().map(|field| field.of.clone()).collect());
            }
            Type::Struct(_, fields) => self.change_members(fields, true),
            Type::Enum(variants) => self.change_members(variants, false),
            Type::Option(part) => *of = (**part).clone(),
            Type::Text if self.one_in(3) => *of = Type::List(Type::U64.into()),
            // An empty list tells nothing of its elements, so it is also an empty text.
            Type::List(_) | Type::Map(_) => *of = optional(of.clone()),
            // Not an option: a variant without content is also one whose content is `None`.
            Type::Unit => *of = Type::Tuple(vec![self.leaf(), self.leaf()]),
            _ if self.one_in(4) => *of = optional(of.clone()),
            _ => *of = self.leaf(),
        }
    }

    /// Adds, removes, moves, replaces or renames a field or a variant.
    fn change_members(&mut self, members: &mut Vec<Member>, are_fields: bool) {
        let is_used =
            |name| members.iter().any(|known| known.name == name || known.alias == Some(name));
        let unused: Vec<_> = NAMES[4..].iter().copied().filter(|name| !is_used(*name)).collect();
        let name = self.random.choice(unused).unwrap();
        let (at, has_default) = (self.random.usize(..members.len()), !self.one_in(4));
        match self.random.u8(..6) {
            0 if members.len() > 1 => {
                members.remove(at);
            }
            0 | 1 => {
                let of = if are_fields { self.leaf() } else { self.content(0) };
                let at = self.random.usize(..=members.len());
                members.insert(at, Member { has_default, ..member(name, of) });
            }
            2 => {
                self.random.shuffle(members);
            }
            3 if members[at].alias.is_none() => {
                members[at].alias = Some(std::mem::replace(&mut members[at].name, name));
            }
            _ => {
                members[at] = Member { has_default, ..member(name, members[at].of.clone()) };
            }
        }
    }
}

fn member(name: &'static str, of: Type) -> Member {
    Member { name, alias: None, has_default: false, of }
}

/// JSON cannot tell an option within an option from an empty one.
fn optional(of: Type) -> Type {
    match of {
        Type::Option(_) => of,
        _ => Type::Option(of.into()),
    }
}
