//! Uuids and network addresses, which serde writes as bytes for postcard, and as texts for JSON.
//!
//! A message always has the binary form. The schema notes which of its types have a text form, so that a receiver can
//! produce that text. The note is a struct that no other type refers to, so it changes no encoding.

use std::{
    any::type_name,
    fmt::Display,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6},
};

use postcard::take_from_bytes;
use serde::{Deserialize, Serialize};

use super::{ByteSink, Id, Leaf, Node, names};
use crate::codec;

/// The name that marks a struct as a note. The name of its only field is that of a form, and the type of that field is
/// the type that has the form.
const NOTE: &str = "$dchan::TextForm";

/// More than the encoded length of any of these values, in either form.
const MAX_ENCODED_LEN: usize = 80;

/// A way to write the binary form of a value as a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextForm {
    Uuid,
    Ip,
    Ipv4,
    Ipv6,
    Socket,
    SocketV4,
    SocketV6,
}

impl TextForm {
    /// All forms, with their names on the wire.
    const ALL: [(Self, &str); 7] = [
        (Self::Uuid, "uuid"),
        (Self::Ip, "ip"),
        (Self::Ipv4, "ipv4"),
        (Self::Ipv6, "ipv6"),
        (Self::Socket, "socket"),
        (Self::SocketV4, "socket4"),
        (Self::SocketV6, "socket6"),
    ];

    /// Returns whether a type with this node may have a text form. This spares all other types the two encodings that
    /// [`note_for`](Self::note_for) makes.
    pub(super) fn may_fit(node: &Node) -> bool {
        match node {
            // A uuid.
            Node::Leaf(leaf) => *leaf == Leaf::Bytes,
            // An address with its port, or the octets of an IPv4 or IPv6 address.
            Node::Tuple(parts) => matches!(parts.len(), 2 | 4 | 16),
            // An `IpAddr` or a `SocketAddr`.
            Node::Enum(variants) => {
                variants.iter().all(|variant| variant.name == "V4" || variant.name == "V6")
            }
            _ => false,
        }
    }

    /// Returns the note for the type `id`, if one of the forms turns the binary encoding of `value` into the text that
    /// `value` writes for human-readable formats.
    pub(super) fn note_for<T: Serialize + ?Sized>(value: &T, id: Id) -> Option<Node> {
        // The names encoding is human-readable to serde, and postcard is not.
        let mut named = Prefix::default();
        let mut binary = Prefix::default();
        names::encode(value, &mut named as &mut dyn ByteSink).ok()?;
        codec::encode(value, &mut binary as &mut dyn ByteSink).ok()?;

        Self::note_if_same(&named.0, &binary.0, type_name::<T>(), id)
    }

    /// The part of [`note_for`](Self::note_for) that is not compiled for each type. It compares the two encodings.
    fn note_if_same(named: &[u8], binary: &[u8], type_name: &str, id: Id) -> Option<Node> {
        let (tag, text): (u8, &str) = postcard::from_bytes(named).ok()?;
        if tag != Leaf::Str as u8 {
            return None;
        }
        let (_, form_name) =
            Self::ALL.into_iter().find(|(form, _)| form.gives_text(binary, text))?;

        // A type may write the same text as a uuid, but its bytes in another order. A value whose bytes are all equal,
        // such as the nil uuid, would not show that, so it is trusted only if its type is known. The first byte is left
        // out because it may be a length or the number of a variant.
        let shows_byte_order = binary[1..].windows(2).any(|pair| pair[0] != pair[1]);
        let is_known_type = type_name.contains("uuid::") || type_name.contains("core::net::");
        if !shows_byte_order && !is_known_type {
            return None;
        }

        Some(Node::Struct(NOTE.into(), vec![(form_name.into(), id)]))
    }

    /// Returns whether this form reads all of `binary`, and makes `text` of it.
    fn gives_text(self, binary: &[u8], text: &str) -> bool {
        self.read(binary)
            .is_some_and(|(own_text, rest)| own_text == text && rest.is_empty())
    }

    /// Returns the form that has this name on the wire.
    fn from_name(name: &str) -> Option<Self> {
        let (form, _) = Self::ALL.into_iter().find(|(_, known)| *known == name)?;
        Some(form)
    }

    /// Returns the form of each type in a schema. The list is empty if none has one. Unknown forms are ignored.
    pub(super) fn of_all(nodes: &[Node]) -> Vec<Option<Self>> {
        let mut forms = Vec::new();
        for node in nodes {
            if let Node::Struct(name, fields) = node
                && name == NOTE
                && let [(form_name, id)] = &fields[..]
                && (*id as usize) < nodes.len()
            {
                forms.resize(nodes.len(), None);
                forms[*id as usize] = Self::from_name(form_name);
            }
        }
        forms
    }

    /// Reads a binary form from the start of `bytes`. Returns its text, and the bytes behind it.
    pub(super) fn read(self, bytes: &[u8]) -> Option<(String, &[u8])> {
        match self {
            Self::Uuid => {
                let (uuid, rest): (&[u8], _) = take_from_bytes(bytes).ok()?;
                let mut text = format!("{:032x}", u128::from_be_bytes(uuid.try_into().ok()?));
                // The hyphens of 8-4-4-4-12 are inserted from the back, so that none shifts the position of the next.
                for at in [20, 16, 12, 8] {
                    text.insert(at, '-');
                }
                Some((text, rest))
            }
            Self::Ip => displayed::<IpAddr>(bytes),
            Self::Ipv4 => displayed::<Ipv4Addr>(bytes),
            Self::Ipv6 => displayed::<Ipv6Addr>(bytes),
            Self::Socket => displayed::<SocketAddr>(bytes),
            Self::SocketV4 => displayed::<SocketAddrV4>(bytes),
            Self::SocketV6 => displayed::<SocketAddrV6>(bytes),
        }
    }
}

/// Decodes a `T` from the start of `bytes`. Returns its text, and the bytes behind it.
fn displayed<'a, T: Deserialize<'a> + Display>(bytes: &'a [u8]) -> Option<(String, &'a [u8])> {
    let (value, rest) = take_from_bytes::<T>(bytes).ok()?;
    Some((value.to_string(), rest))
}

/// Keeps the first [`MAX_ENCODED_LEN`] bytes of an encoding. A value that is cut off is no uuid or address anyway.
#[derive(Default)]
struct Prefix(Vec<u8>);

impl ByteSink for Prefix {
    fn put_byte(&mut self, byte: u8) {
        self.put_bytes(&[byte]);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        let free = MAX_ENCODED_LEN - self.0.len();
        self.0.extend(bytes.iter().take(free));
    }
}
