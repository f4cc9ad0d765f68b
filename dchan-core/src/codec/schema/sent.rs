//! The schemas that this process has learned for the types that it sends.
//!
//! A schema is kept as a *log*: its encoded entries, to which learning only appends. A receiver that has the first
//! bytes of the log therefore needs only the rest. This log has nothing to do with that of Raft.
//!
//! Learning from a value is slow, so it is done only for a value with a new [branch](crate::codec::branch), such as the
//! first `Some` of a field. If no schema can describe a type, all its later messages use the *names encoding*, in which
//! each message describes itself.

use std::{
    any::TypeId,
    collections::HashMap,
    fmt,
    sync::{
        Arc, LazyLock,
        atomic::{self, AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};

use super::{
    DecodeSlot, InlineSchema, MAX_SCHEMA_BYTES, MESSAGE_TYPE, Misfit, Node, Serializable,
    learn::Learner,
};
use crate::{
    base::environment,
    codec::{
        EncodeError,
        branch::{Branches, KnownBranches},
    },
};

/// This bit is set in the shape of a value that has a new branch. No length of a log has it.
const HAS_NEW_BRANCH: u64 = 1 << 63;

/// The types that this process has sent. Each is learned once, for all receivers.
static TYPES: LazyLock<Types> = LazyLock::new(Types::default);

type Types = RwLock<HashMap<TypeId, Arc<SentSchema>>>;

/// The schema of a type that this process sends, as learned from its values so far.
#[derive(Default)]
pub(crate) struct SentSchema {
    learned: Mutex<Learned>,
    /// The branches of the values that were learned from.
    branches: KnownBranches,
    /// The length of a prefix of the log that describes all of `branches`.
    described_len: AtomicU64,
    /// Messages of this type use the names encoding, because the serialize calls of its values vary.
    is_named: AtomicBool,
}

/// What the values of one type have shown so far.
#[derive(Default)]
struct Learned {
    learner: Learner,
    /// The encoded schema entries that receivers need, in the order in which they were learned. At most
    /// [`MAX_SCHEMA_BYTES`] bytes.
    log: Vec<u8>,
    /// The learner knows more than fits into the log.
    is_too_large: bool,
}

impl SentSchema {
    /// Returns the schema of a type, and creates it if necessary.
    pub(crate) fn of(type_id: TypeId) -> Arc<Self> {
        // Only the first call for a type needs the write lock.
        if let Some(known) = Self::find(type_id) {
            return known;
        }
        with_types(|types| types.write().entry(type_id).or_default().clone())
    }

    /// Returns the schema of a type, if a value of it was sent before.
    pub(crate) fn find(type_id: TypeId) -> Option<Arc<Self>> {
        with_types(|types| types.read().get(&type_id).cloned())
    }

    /// Forgets the types that have a struct of this name, so that a test can give them other schemas.
    #[cfg(test)]
    pub(crate) fn forget_types_with(name: &str) {
        let has_name = |log: &[u8]| log.windows(name.len()).any(|part| part == name.as_bytes());
        let types: Vec<_> = TYPES.read().clone().into_iter().collect();
        for (of, _) in types.iter().filter(|(_, schema)| has_name(&schema.learned.lock().log)) {
            TYPES.write().remove(of);
        }
    }

    /// Returns whether messages of the type use the names encoding.
    pub(crate) fn is_named(&self) -> bool {
        self.is_named.load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub(in crate::codec) fn branches(&self) -> &KnownBranches {
        &self.branches
    }

    /// Returns the *shape* of an encoded value: a number that is never 0, and is equal only for values that need the
    /// same part of the log. It is the length of the log if all branches of the value are known, so that it changes
    /// only when the schema does. Otherwise it is a hash of the branches.
    #[inline(always)]
    pub(in crate::codec) fn shape_of(&self, branches: &Branches<'_>) -> u64 {
        if !branches.are_all_known() {
            return branches.hash() | HAS_NEW_BRANCH;
        }

        // Pairs with the fence in `log_len_for`: whoever has seen a branch also sees a length that describes it.
        atomic::fence(Ordering::Acquire);
        self.described_len.load(Ordering::Relaxed)
    }

    /// Returns whether the schema described a value of this shape already when that was encoded.
    pub(crate) fn is_known_shape(shape: u64) -> bool {
        shape & HAS_NEW_BRANCH == 0
    }

    /// Returns how many bytes of the log a receiver needs to decode a value of this shape. Learns from the value if the
    /// shape is new. If that fails, switches the type to the names encoding for good, and returns the reason.
    pub(crate) fn log_len_for(
        &self,
        value: &dyn Serializable,
        shape: u64,
    ) -> Result<usize, EncodeError> {
        if Self::is_known_shape(shape) {
            return Ok(shape as usize);
        }

        let mut learned = self.learned.lock();
        let branches = learned.learn(value, shape).inspect_err(|_| self.switch_to_names())?;
        let log_len = learned.log.len();

        self.described_len.store(log_len as u64, Ordering::Relaxed);
        atomic::fence(Ordering::Release);
        self.branches.extend(&branches);
        Ok(log_len)
    }

    /// Switches the type to the names encoding for all future messages.
    pub(crate) fn switch_to_names(&self) {
        self.is_named.store(true, Ordering::Relaxed);
    }

    /// Returns the log, starting at byte offset `from`.
    pub(crate) fn log_from(&self, from: usize) -> Vec<u8> {
        self.learned.lock().log.get(from..).unwrap_or_default().to_vec()
    }

    /// Returns an encoded message of this type together with the whole schema.
    pub(crate) fn describe(&self, message: Vec<u8>) -> Described {
        Described { schema: self.log_from(0), message }
    }

    /// Returns the prefix for a message of this type that carries its schema inline.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        with_length(&self.learned.lock().log)
    }
}

impl fmt::Debug for SentSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SentSchema").finish_non_exhaustive()
    }
}

/// Calls `access` with the types of the running process, which may be a simulated one.
fn with_types<T>(access: impl FnOnce(&Types) -> T) -> T {
    let Some(environment) = environment::current() else {
        return access(&TYPES);
    };

    // The environment is in a layer below the codec and cannot name `Types`, so it keeps them as an `Any`.
    let own = environment.schemas().get_or_init(|| Box::<Types>::default());
    access(own.downcast_ref().unwrap_or(&TYPES))
}

impl Learned {
    /// Extends the log from a value of this shape. Returns the branches of the value.
    fn learn(
        &mut self,
        value: &dyn Serializable,
        shape: u64,
    ) -> Result<Branches<'static>, EncodeError> {
        let learned = self.learner.learn(value);
        let (entries, branches) = learned.map_err(|why| EncodeError::NeedsNames(why.0))?;

        let old_len = self.log.len();
        for entry in &entries {
            self.log.extend(postcard::to_vec(entry)?);
        }

        // The flag is never cleared: the learner reports each entry only once, and later entries may refer to those
        // that are cut off here.
        self.is_too_large |= self.log.len() > MAX_SCHEMA_BYTES;
        if self.is_too_large {
            // The log may still be sent to another receiver with earlier messages, and receivers reject an oversized
            // log.
            self.log.truncate(old_len);
            return Err(EncodeError::NeedsNames("its type is too large to be described"));
        }

        // The value was serialized twice: to encode it, and to learn from it. If the two shapes differ, the learned
        // schema does not describe the encoded message.
        if (branches.hash() | HAS_NEW_BRANCH) != shape {
            return Err(EncodeError::NeedsNames("its `Serialize` makes other calls each time"));
        }
        Ok(branches)
    }
}

/// An encoded message with its schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Described {
    /// The entries of the schema.
    pub(super) schema: Vec<u8>,
    pub(crate) message: Vec<u8>,
}

impl Described {
    /// Encodes a value of the type that `schema` belongs to. Fails if no format can encode it.
    pub(crate) fn new(value: &dyn Serializable, schema: &SentSchema) -> Result<Self, EncodeError> {
        if !schema.is_named() {
            match Self::with_postcard(value, schema) {
                Ok(described) => return Ok(described),
                Err(why) if why.needs_names() => schema.switch_to_names(),
                Err(why) => return Err(why),
            }
        }

        let mut message = Vec::new();
        value.write_named(&mut message)?;
        Ok(Self { schema: named_schema(), message })
    }

    /// Encodes a value with postcard, and extends the schema if it does not describe the value yet.
    fn with_postcard(value: &dyn Serializable, schema: &SentSchema) -> Result<Self, EncodeError> {
        let mut message = Vec::new();
        let shape = value.write_plain(&mut message, schema)?;
        // This call is made for its learning. The length is not needed, because the whole log goes with the message.
        schema.log_len_for(value, shape)?;
        Ok(schema.describe(message))
    }

    /// Decodes the message into `slot`, whose type may differ. See [`DecodeSlot::decode_as`].
    pub(crate) fn decode(&self, slot: &mut dyn DecodeSlot) -> Result<(), Misfit> {
        slot.decode_as(&InlineSchema::new(&self.schema)?.received, &self.message, 0)
    }

    /// Returns the prefix that carries the schema inline: the length of the schema, followed by the schema.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        with_length(&self.schema)
    }

    /// Splits a message that begins with its schema. `None` if it does not.
    pub(crate) fn split(message: &[u8]) -> Option<Self> {
        let (schema, message) = postcard::take_from_bytes::<&[u8]>(message).ok()?;
        Some(Self { schema: schema.into(), message: message.into() })
    }
}

/// Returns the schema shared by all messages in the names encoding.
pub(super) fn named_schema() -> Vec<u8> {
    postcard::to_vec(&(MESSAGE_TYPE, Node::Named)).unwrap_or_default()
}

/// Returns the inline schema prefix for a message in the names encoding.
pub(crate) fn named_prefix() -> Vec<u8> {
    with_length(&named_schema())
}

/// Returns an encoded schema, preceded by its length.
pub(super) fn with_length(schema: &[u8]) -> Vec<u8> {
    postcard::to_vec(schema).unwrap_or_default()
}
