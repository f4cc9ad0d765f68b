//! The receiver's copy of a schema, built from the sender's announcements.
//!
//! A schema is a list of *nodes*, each of which describes one type; they have nothing to do with the nodes of a
//! cluster. An announcement is a series of *entries*: an index, and the node for that index. A later entry may tell
//! more than an earlier one, such as the content of an option that was always `None` before.

use super::{Id, MAX_SCHEMA_NODES, Node, Variant, text_form::TextForm};

/// The maximum encoded size of a schema, in bytes. Messages of a type with a larger schema use the names encoding.
pub(crate) const MAX_SCHEMA_BYTES: usize = 32 * 1024;

/// The maximum memory use of a schema, in bytes. This is enough for any schema of [`MAX_SCHEMA_BYTES`] encoded bytes.
const MAX_SCHEMA_MEMORY: usize = 1 << 20;

/// The parts of a type's schema that have been announced so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Schema {
    nodes: Vec<Node>,
    /// For each node that is a uuid or a network address, how to write it as a string. By the same index as `nodes`,
    /// and empty if there is no such node.
    text_forms: Vec<Option<TextForm>>,
    /// The approximate memory use, in bytes.
    memory: usize,
}

/// A peer announced a schema that is malformed or too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its type was not announced properly")]
pub(crate) struct InvalidSchema;

impl Schema {
    /// Returns the types in the schema. The first one is the message type.
    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the text form of each type, or an empty list if none has one.
    pub(super) fn text_forms(&self) -> &[Option<TextForm>] {
        &self.text_forms
    }

    /// Returns the approximate memory use of the schema, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.memory
    }

    /// Adds announced types. Merging never discards information, because earlier announcements are repeated after a
    /// reconnect. After an error, the schema must not be used.
    pub(crate) fn merge(&mut self, mut announced: &[u8]) -> Result<(), InvalidSchema> {
        if announced.len() > MAX_SCHEMA_BYTES {
            return Err(InvalidSchema);
        }

        while !announced.is_empty() {
            let ((id, node), rest) =
                postcard::take_from_bytes::<(Id, Node)>(announced).map_err(|_| InvalidSchema)?;
            self.put(id, node)?;
            announced = rest;
        }

        // The steps below run once per call rather than per entry: an entry of only two bytes can refer to a type with
        // thousands of parts.
        for node in &mut self.nodes {
            if let Node::Enum(variants) = node {
                // The reader finds a variant by binary search. The sort is stable, so of two variants with the same
                // number, the one that was known first stays.
                variants.sort_by_key(|variant| variant.number);
                variants.dedup_by_key(|variant| variant.number);
                variants.shrink_to_fit();
            }
        }

        self.text_forms = TextForm::of_all(&self.nodes);
        self.memory = self.nodes.iter().map(memory_of).sum::<usize>() + self.text_forms.len();
        if self.memory > MAX_SCHEMA_MEMORY {
            return Err(InvalidSchema);
        }
        Ok(())
    }

    /// Adds a type, or extends the type already known at index `id`. Leaves the variants of an enum unsorted.
    fn put(&mut self, id: Id, node: Node) -> Result<(), InvalidSchema> {
        // A sender announces new types in the order of their indices, without gaps.
        let index = id as usize;
        if index > self.nodes.len() || index >= MAX_SCHEMA_NODES {
            return Err(InvalidSchema);
        }
        if index == self.nodes.len() {
            self.nodes.push(Node::Unknown);
        }

        match (&mut self.nodes[index], node) {
            // An entry for an enum lists only its new variants.
            (Node::Enum(known), Node::Enum(new_variants)) => known.extend(new_variants),
            // An earlier entry has been repeated.
            (known, node) if tells_less(&node, known) => {}
            (known, node) => *known = node,
        }
        Ok(())
    }
}

/// Returns whether the announced `node` has less information than `known`.
fn tells_less(node: &Node, known: &Node) -> bool {
    match (node, known) {
        (Node::Unknown, _)
        | (Node::Option(None), Node::Option(Some(_)))
        | (Node::List(None), Node::List(Some(_)))
        | (Node::Map(None), Node::Map(Some(_))) => true,
        (Node::Tuple(node), Node::Tuple(known)) => node.len() < known.len(),
        (Node::Struct(_, node), Node::Struct(_, known)) => node.len() < known.len(),
        _ => false,
    }
}

/// Returns the approximate memory use of a node and of what it owns, in bytes.
fn memory_of(node: &Node) -> usize {
    let heap = match node {
        Node::Tuple(parts) => size_of_val(&parts[..]),
        Node::Struct(name, fields) => {
            let names = fields.iter().map(|(name, _)| name.len());
            name.len() + names.sum::<usize>() + size_of_val(&fields[..])
        }
        Node::Enum(variants) => {
            let names = variants.iter().map(|Variant { name, .. }| name.len());
            names.sum::<usize>() + size_of_val(&variants[..])
        }
        _ => 0,
    };
    size_of::<Node>() + heap
}
