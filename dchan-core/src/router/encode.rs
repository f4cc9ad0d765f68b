//! Encodes the user's values into a locked lane, and detects reentrant sends from `Serialize`.
//!
//! Each call of a user's `Serialize` marks its thread with a [`Purpose`]. A `Serialize` gets no argument from dchan, so
//! the senders inside a value also use thread-local variables to report themselves.
//!
//! # Words
//!
//! - A *schema* describes the sender's type. It is learned from the values that are sent, and kept as a *log* of bytes
//!   that only grows, so a receiver needs only some first part of it (`log_len_for`).
//! - A *shape* is a number that is equal only for values which need the same part of the schema.
//! - A type that postcard cannot represent is written *with names*, which is a self-describing encoding.
//! - A *described* message begins with its own schema.
//! - A *passed* object is the `Sender` of a private channel inside a value. This process keeps that channel open while
//!   the sender is on its way, and so must learn the outcome of the message.

use std::{
    any::TypeId,
    cell::{Cell, RefCell},
    convert::Infallible,
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use postcard::ser_flavors::Flavor;
use serde::Serialize;

use crate::{
    codec::{
        self, EncodeError,
        schema::{self, ByteCount, ByteSink, Described, SentSchema},
    },
    lane::{Encodable, Encoded, Passed, PassedObjects, RecordWriter},
};

/// The reason why this thread is calling a user's `Serialize`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// The thread is not in a `Serialize`.
    None,
    /// To measure or describe the value, or to encode it for several lanes.
    Inspecting,
    /// To send the value. The lock of a lane is held.
    Sending,
}

thread_local! {
    static PURPOSE: Cell<Purpose> = const { Cell::new(Purpose::None) };
    /// Whether `PASSED` has an entry. It is cheaper to read, because it has no destructor.
    static HAS_PASSED: Cell<bool> = const { Cell::new(false) };
    /// Whether a value had the sender of a private channel, since this was last reset.
    static HAS_PRIVATE_SENDER: Cell<bool> = const { Cell::new(false) };
    /// Objects in the value that was encoded last, which must learn the outcome of its message.
    static PASSED: RefCell<Vec<Arc<dyn Passed>>> = const { RefCell::new(Vec::new()) };
}

/// Whether this thread is in a user's `Serialize`. It may hold the lock of a lane then, and must not lock another one.
#[inline]
pub(crate) fn is_encoding() -> bool {
    PURPOSE.get() != Purpose::None
}

/// Whether this thread encodes a value to send it to another process. `false` while it only measures or describes a
/// value, even if a receiver in this process gets that.
pub(crate) fn is_sending() -> bool {
    PURPOSE.get() == Purpose::Sending
}

/// Registers an object in the value that is being encoded, which learns the outcome of the message. Call this only
/// while [`is_sending`] is `true`: otherwise the object would belong to a later message.
pub(crate) fn pass(passed: Arc<dyn Passed>) {
    PASSED.with_borrow_mut(|all| all.push(passed));
    HAS_PASSED.set(true);
}

/// Records that the value which is being encoded has the sender of a private channel, so that each receiver needs an
/// encoding of its own.
pub(crate) fn on_private_sender() {
    HAS_PRIVATE_SENDER.set(true);
}

/// Whether a value had [a private sender](on_private_sender) since the last call on this thread.
pub(super) fn take_has_private_sender() -> bool {
    HAS_PRIVATE_SENDER.take()
}

/// Removes the objects that were [registered](pass) while a value was encoded. `None` if there are none, which is cheap
/// to find out.
#[inline]
fn take_passed() -> Option<Box<PassedObjects>> {
    if HAS_PASSED.get() { Some(take_all()) } else { None }
}

/// Removes all registered objects. This is rare, and so not a part of `take_passed`, which is inlined.
#[cold]
fn take_all() -> Box<PassedObjects> {
    HAS_PASSED.set(false);
    Box::new(PassedObjects(PASSED.take()))
}

/// Appends the encoding of a value to a lane. `schema` is that of its type.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn encode(
    value: &dyn Encodable,
    writer: &mut RecordWriter<'_>,
    schema: &SentSchema,
) -> Result<Encoded, EncodeError> {
    let _encoding = EncodingGuard::begin(Purpose::Sending);
    let encoded = value.encode_into(writer, schema);

    // The objects are taken even if the value could not be encoded, or they would belong to the next message.
    let passed = take_passed();
    encoded.map(|shape| Encoded { shape, passed })
}

/// Encodes a value for several lanes, and returns its shape. With `is_named`, it is written with names behind its
/// schema, and the shape means nothing. Returns `None` if the encoding must not be used, because the value has
/// [a private sender](on_private_sender).
pub(super) fn encode_for_all(
    value: &dyn Encodable,
    is_named: bool,
    writer: &mut RecordWriter<'_>,
    schema: &SentSchema,
) -> Result<Option<u64>, EncodeError> {
    let _encoding = EncodingGuard::begin(Purpose::Inspecting);
    HAS_PRIVATE_SENDER.set(false);

    let shape = if is_named {
        writer.write(&schema::named_prefix());
        value.write_named(writer)?;
        0
    } else {
        value.encode_into(writer, schema)?
    };

    if HAS_PRIVATE_SENDER.get() {
        Ok(None)
    } else {
        Ok(Some(shape))
    }
}

/// Calls `encode`, which writes a value somewhere else than into a lane, and returns its shape. Returns `None` if that
/// fails, or if the value has [a private sender](on_private_sender), which only a lane can keep alive.
#[inline]
pub(crate) fn encode_ahead(encode: impl FnOnce() -> Result<u64, EncodeError>) -> Option<u64> {
    let _encoding = EncodingGuard::begin(Purpose::Inspecting);
    HAS_PRIVATE_SENDER.set(false);
    let shape = encode().ok()?;
    if HAS_PRIVATE_SENDER.get() { None } else { Some(shape) }
}

/// Appends a value to a lane, preceded by its schema, and written with names if its type needs them. Returns the
/// [objects](Encoded::passed) in it.
#[cold]
pub(super) fn encode_described(
    value: &dyn Encodable,
    writer: &mut RecordWriter<'_>,
) -> Result<Option<Box<PassedObjects>>, EncodeError> {
    let schema = SentSchema::of(value.sent_type());
    if !schema.is_named() {
        match learn(value, &schema) {
            Ok(shape) => return encode_behind_schema(value, shape, &schema, writer),
            Err(why) if why.needs_names() => schema.switch_to_names(),
            Err(why) => return Err(why),
        }
    }

    let _encoding = EncodingGuard::begin(Purpose::Sending);
    writer.write(&schema::named_prefix());
    let encoded = value.write_named(writer);
    let passed = take_passed();
    encoded.map(|()| passed)
}

/// Extends a schema by what a value shows, and returns the shape of the value.
fn learn(value: &dyn Encodable, schema: &SentSchema) -> Result<u64, EncodeError> {
    let _encoding = EncodingGuard::begin(Purpose::Inspecting);
    let shape = value.write_plain(&mut ByteCount::default(), schema)?;
    schema.log_len_for(value, shape)?;
    Ok(shape)
}

/// Appends a schema, and a value whose `shape` it describes.
fn encode_behind_schema(
    value: &dyn Encodable,
    shape: u64,
    schema: &SentSchema,
    writer: &mut RecordWriter<'_>,
) -> Result<Option<Box<PassedObjects>>, EncodeError> {
    writer.write(&schema.prefix());
    let _encoding = EncodingGuard::begin(Purpose::Sending);
    let encoded = value.encode_into(writer, schema);
    let passed = take_passed();

    // Learning has usually made the shape a known one.
    let written_shape = encoded?;
    if written_shape != shape && !SentSchema::is_known_shape(written_shape) {
        // The schema was learnt from other calls than these bytes show. Names describe any calls, so later messages of
        // this type use them.
        schema.switch_to_names();
        return Err(EncodeError::NeedsNames("its `Serialize` makes other calls each time"));
    }
    Ok(passed)
}

/// Returns how much of a type's schema a receiver must know to decode a value of this shape. Extends the schema by the
/// value if the shape is new.
#[cold]
pub(crate) fn log_len_for(value: &dyn Encodable, shape: u64) -> Result<usize, EncodeError> {
    let _encoding = EncodingGuard::begin(Purpose::Inspecting);
    SentSchema::of(value.sent_type()).log_len_for(value, shape)
}

/// A writer that is a distinct type for each message type `M`. The compiler inlines the function that writes a number
/// only if it has few callers. Without this type, all message types of a program would share that function.
struct OfType<'a, 'w, M> {
    writer: &'a mut RecordWriter<'w>,
    message: PhantomData<M>,
}

impl<M> Flavor for OfType<'_, '_, M> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.writer.try_push(byte)
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.writer.try_extend(bytes)
    }

    fn finalize(self) -> Result<(), Infallible> {
        self.writer.finalize()
    }
}

/// The encoded size of a value that stays in this process. Returns an error if the value cannot be encoded, as other
/// processes could not get it.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn size(value: &dyn Encodable) -> Result<u64, EncodeError> {
    let _encoding = EncodingGuard::begin(Purpose::Inspecting);
    match value.plain_size() {
        Err(why) if why.needs_names() => size_with_names(value),
        size => size,
    }
}

#[cold]
fn size_with_names(value: &dyn Encodable) -> Result<u64, EncodeError> {
    let mut size = ByteCount::default();
    value.write_named(&mut size).map(|()| size.0)
}

impl<T: Serialize + 'static> Encodable for T {
    fn sent_type(&self) -> TypeId {
        TypeId::of::<T>()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn encode_into(
        &self,
        writer: &mut RecordWriter<'_>,
        schema: &SentSchema,
    ) -> Result<u64, EncodeError> {
        #[cfg(not(debug_assertions))]
        let message = PhantomData::<fn(&T)>;
        // A debug build inlines nothing, so all types can share the code.
        #[cfg(debug_assertions)]
        let message = PhantomData::<()>;

        match codec::encode_shaped(self, OfType { writer, message }, schema) {
            Ok(((), shape)) => Ok(shape),
            Err(why) => Err(why),
        }
    }
}

impl dyn Encodable + '_ {
    /// Encodes the value, and describes its type. Returns `None` if the value cannot be encoded, or its `Serialize`
    /// panics. Keep the value until the encoding is decoded, because nothing else keeps the senders in it alive.
    pub(crate) fn describe(&self) -> Option<Described> {
        let described = catch_unwind(AssertUnwindSafe(|| {
            let _encoding = EncodingGuard::begin(Purpose::Inspecting);
            Described::new(self, &SentSchema::of(self.sent_type())).ok()
        }));
        described.unwrap_or_default()
    }
}

impl ByteSink for RecordWriter<'_> {
    fn put_byte(&mut self, byte: u8) {
        self.write(&[byte]);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.write(bytes);
    }
}

/// Marks the thread as encoding until it is dropped, also by a panic.
struct EncodingGuard {
    /// The mark to go back to. A `Serialize` that tries to send has its message encoded within its own encoding.
    outer: Purpose,
}

impl EncodingGuard {
    /// Marks the thread as encoding for this `purpose`, until the returned value is dropped.
    #[inline]
    fn begin(purpose: Purpose) -> Self {
        Self { outer: PURPOSE.replace(purpose) }
    }
}

impl Drop for EncodingGuard {
    #[inline]
    fn drop(&mut self) {
        PURPOSE.set(self.outer);
    }
}
