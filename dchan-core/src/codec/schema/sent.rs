//! What this process has learned of the types that it sends.

use std::{
    any::TypeId,
    collections::HashMap,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};

use super::{
    DecodeSlot, DescribedType, MOST_LOG, Misfit, Node, Schema, Serializable, learn::Learner,
    to_trace::trace_of,
};
use crate::codec::{EncodeError, Matching};

/// The most shapes of a type that are kept. A value of another one is walked through each time.
const MOST_SHAPES: usize = 4096;

/// The types that this process has sent. Each is learned once, for all lanes.
static TYPES: LazyLock<RwLock<HashMap<TypeId, Arc<SentSchema>>>> = LazyLock::new(RwLock::default);

/// The schema of a type that this process sends, as far as its values have shown it.
#[derive(Default)]
pub(crate) struct SentSchema {
    learned: Mutex<Learned>,
    /// Its messages are written with names, as the calls of its values vary.
    is_named: AtomicBool,
}

#[derive(Default)]
struct Learned {
    learner: Learner,
    /// All that receivers must know, encoded, in the order in which it was learned. At most [`MOST_LOG`] bytes.
    log: Vec<u8>,
    /// The learner knows more than fits into the log.
    is_too_large: bool,
    /// Shapes of values whose parts are all in the log, and how much of that they need.
    shapes: HashMap<u64, usize>,
}

impl SentSchema {
    /// The schema of the type `of`, which may be new.
    pub(crate) fn of(of: TypeId) -> Arc<Self> {
        if let Some(known) = Self::find(of) {
            return known;
        }
        TYPES.write().entry(of).or_default().clone()
    }

    /// The schema of the type `of`, if a value of it was sent before.
    pub(crate) fn find(of: TypeId) -> Option<Arc<Self>> {
        TYPES.read().get(&of).cloned()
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

    /// Whether messages of the type are written with names.
    pub(crate) fn is_named(&self) -> bool {
        self.is_named.load(Ordering::Relaxed)
    }

    /// Returns how much of the log a receiver must know for a value of this shape, which may be new. Fails if the type
    /// needs names.
    pub(crate) fn needs(&self, value: &dyn Serializable, shape: u64) -> Result<usize, EncodeError> {
        let mut learned = self.learned.lock();
        if let Some(needs) = learned.shapes.get(&shape) {
            return Ok(*needs);
        }
        let needs = learned.learn(value, shape).inspect_err(|_| self.begin_names())?;
        if learned.shapes.len() < MOST_SHAPES {
            learned.shapes.insert(shape, needs);
        }
        Ok(needs)
    }

    /// From now on, messages of the type are written with names.
    pub(crate) fn begin_names(&self) {
        self.is_named.store(true, Ordering::Relaxed);
    }

    /// The log from the byte `from` on.
    pub(crate) fn log_from(&self, from: usize) -> Vec<u8> {
        self.learned.lock().log.get(from..).unwrap_or_default().to_vec()
    }

    /// The schema, for a receiver in this process.
    pub(crate) fn schema(&self) -> Schema {
        let mut schema = Schema::default();
        // What this process has written is sound. If not, its messages cannot be read, which is reported for each.
        let merged = schema.merge(&self.learned.lock().log);
        merged.map_or_else(|_| Schema::default(), |()| schema)
    }

    /// Adds the schema to a message of this type.
    pub(crate) fn describe(&self, message: Vec<u8>) -> Described {
        Described { schema: self.log_from(0), message }
    }

    /// What precedes a message of this type if it brings its schema.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        with_length(&self.learned.lock().log)
    }

    /// The trace of a message of this type, for a receiver that knows no schemas.
    pub(crate) fn trace_of(&self, message: &[u8]) -> Vec<u8> {
        trace_of(&self.schema(), message)
    }
}

impl Learned {
    /// Extends the log by what a value of this shape shows. Returns its length.
    fn learn(&mut self, value: &dyn Serializable, shape: u64) -> Result<usize, EncodeError> {
        let learned = self.learner.learn(value);
        let (news, learned) = learned.map_err(|why| EncodeError::Varies(why.0))?;
        let known = self.log.len();
        for entry in &news {
            self.log.extend(postcard::to_allocvec(entry)?);
        }
        self.is_too_large |= self.log.len() > MOST_LOG;
        if self.is_too_large {
            // Earlier messages may still go to another receiver with the log, which refuses a longer one.
            self.log.truncate(known);
            return Err(EncodeError::Varies("its type is too large to be described"));
        }
        // What was learned is not about the encoded message.
        if learned.get() != shape {
            return Err(EncodeError::Varies("its `Serialize` makes other calls each time"));
        }
        Ok(self.log.len())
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
        let plain = || {
            let mut message = Vec::new();
            let shape = value.write_plain(&mut message)?;
            schema.needs(value, shape)?;
            Ok(Self { schema: schema.log_from(0), message })
        };
        match if schema.is_named() { None } else { Some(plain()) } {
            Some(Ok(described)) => return Ok(described),
            Some(Err(why)) if !EncodeError::needs_names(&why) => return Err(why),
            _ => schema.begin_names(),
        }
        let mut message = Vec::new();
        value.write_named(&mut message)?;
        Ok(Self { schema: named(), message })
    }

    /// Whether the message is written with names, so that only its schema tells how to read it.
    pub(crate) fn is_named(&self) -> bool {
        self.schema == named()
    }

    /// Decodes the message into `slot`, whose type may differ. See [`DecodeSlot::decode_as`].
    pub(crate) fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        matching: Matching,
    ) -> Result<Option<String>, Misfit> {
        slot.decode_as(&DescribedType::new(&self.schema)?.received, &self.message, 0, matching)
    }

    /// What precedes the message if it brings its schema: the schema, after its length.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        with_length(&self.schema)
    }

    /// The length of the schema with which a message begins, and of its length. `None` if the message is written with
    /// names.
    pub(crate) fn schema_len(message: &[u8]) -> Option<usize> {
        let (schema, rest) = postcard::take_from_bytes::<&[u8]>(message).ok()?;
        (schema != named()).then_some(message.len() - rest.len())
    }

    /// Splits a message that begins with its schema. `None` if it does not.
    pub(crate) fn split(message: &[u8]) -> Option<Self> {
        let (schema, message) = postcard::take_from_bytes::<&[u8]>(message).ok()?;
        Some(Self { schema: schema.into(), message: message.into() })
    }
}

/// The schema of all messages that are written with names.
fn named() -> Vec<u8> {
    postcard::to_allocvec(&(0u32, Node::Named)).unwrap_or_default()
}

/// What precedes a message that is written with names, if it brings its schema.
pub(crate) fn named_prefix() -> Vec<u8> {
    with_length(&named())
}

pub(super) fn with_length(schema: &[u8]) -> Vec<u8> {
    postcard::to_allocvec(schema).unwrap_or_default()
}
