//! Encodes the user's values into a locked lane, and detects reentrant sends from `Serialize`.

use std::{
    any::TypeId,
    cell::{Cell, RefCell},
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use postcard::ser_flavors::Flavor;
use serde::Serialize;

use crate::{
    codec::{
        self, EncodeError,
        schema::{self, Described, SentSchema},
    },
    lane::{Encodable, Encoded, Passed, PassedObjects, RecordWriter},
};

/// The reason why this thread is calling a user's `Serialize`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// It is not called.
    None,
    /// To measure or describe the value, which stays here.
    Inspecting,
    /// To send the value. The lock of a lane is held.
    Sending,
}

thread_local! {
    static PURPOSE: Cell<Purpose> = const { Cell::new(Purpose::None) };
    /// Whether `PASSED` has an entry.
    static HAS_PASSED: Cell<bool> = const { Cell::new(false) };
    /// Objects in the value that was encoded last, which must learn the outcome of its message.
    static PASSED: RefCell<Vec<Arc<dyn Passed>>> = const { RefCell::new(Vec::new()) };
}

/// Whether this thread is in a user's `Serialize`. It may hold the lock of a lane then, and must not lock another one.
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

/// Appends the encoding of a value to a lane.
#[inline]
pub(super) fn encode<T: Serialize>(
    value: &T,
    writer: &mut RecordWriter<'_>,
) -> Result<Encoded, EncodeError> {
    let _encoding = Encoding::begin(Purpose::Sending);
    let message = PhantomData::<fn(&T)>;
    let encoded = codec::encode_shaped(value, OfType { writer, message });
    // Also if the value could not be encoded: they must not belong to the next one.
    let passed = take_passed();
    encoded.map(|((), shape)| Encoded { shape, passed })
}

/// Appends a value to a lane, preceded by its schema, and written with names if its type needs them. Returns the
/// [objects](Encoded::passed) in it.
#[cold]
pub(super) fn encode_described<T: Serialize + 'static>(
    value: &T,
    writer: &mut RecordWriter<'_>,
) -> Result<Option<Box<PassedObjects>>, EncodeError> {
    let schema = SentSchema::of(TypeId::of::<T>());
    if !schema.is_named() {
        match learn(value, &schema) {
            Ok(shape) => return encode_behind_schema(value, shape, &schema, writer),
            Err(why) if why.needs_names() => schema.begin_names(),
            Err(why) => return Err(why),
        }
    }
    let _encoding = Encoding::begin(Purpose::Sending);
    writer.write(&schema::named_prefix());
    let encoded = schema::names::encode(value, OfType { writer, message: PhantomData::<fn(&T)> });
    let passed = take_passed();
    encoded.map(|()| passed)
}

/// Extends a schema by what a value shows, and returns the shape of the value.
fn learn<T: Serialize>(value: &T, schema: &SentSchema) -> Result<u64, EncodeError> {
    let _encoding = Encoding::begin(Purpose::Inspecting);
    let (_, shape) = codec::encode_shaped(value, postcard::ser_flavors::Size::default())?;
    schema.needs(value, shape).map(|_| shape)
}

/// Appends a schema, and a value whose `shape` it describes.
fn encode_behind_schema<T: Serialize>(
    value: &T,
    shape: u64,
    schema: &SentSchema,
    writer: &mut RecordWriter<'_>,
) -> Result<Option<Box<PassedObjects>>, EncodeError> {
    writer.write(&schema.prefix());
    let _encoding = Encoding::begin(Purpose::Sending);
    // Not by `encode`: with a second caller, the compiler would not inline that into the first.
    let encoded = codec::encode_shaped(value, writer);
    let passed = take_passed();
    if encoded?.1 != shape {
        schema.begin_names();
        return Err(EncodeError::Varies("its `Serialize` makes other calls each time"));
    }
    Ok(passed)
}

/// How much of the schema of its type a receiver must know for a value of this shape. Learns from the value if the shape
/// is new.
#[cold]
pub(super) fn needs<T: Serialize + 'static>(value: &T, shape: u64) -> Result<usize, EncodeError> {
    let _encoding = Encoding::begin(Purpose::Inspecting);
    SentSchema::of(TypeId::of::<T>()).needs(value, shape)
}

/// A writer for messages of one type. The compiler inlines what writes a number only if it has few callers: without this
/// type, those of all messages that a program sends would share it.
struct OfType<'a, 'w, M> {
    writer: &'a mut RecordWriter<'w>,
    message: PhantomData<M>,
}

impl<M> Flavor for OfType<'_, '_, M> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.writer.try_push(byte)
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.writer.try_extend(bytes)
    }

    fn finalize(self) -> postcard::Result<()> {
        self.writer.finalize()
    }
}

/// Describes the type of a value, so that the receiver can compare it with its own.
#[cold]
pub(super) fn trace<T: Serialize>(value: &T) -> Vec<u8> {
    let _encoding = Encoding::begin(Purpose::Inspecting);
    codec::trace::trace(value)
}

/// The encoded size of a value that stays in this process. Returns an error if the value cannot be encoded, as other
/// processes could not get it.
#[inline]
pub(super) fn size<T: Serialize>(value: &T) -> Result<u64, EncodeError> {
    let _encoding = Encoding::begin(Purpose::Inspecting);
    match codec::size(value) {
        Err(why) if why.needs_names() => size_with_names(value),
        size => size,
    }
}

#[cold]
fn size_with_names<T: Serialize>(value: &T) -> Result<u64, EncodeError> {
    let size = schema::names::encode(value, postcard::ser_flavors::Size::default());
    size.map(|size| size as u64)
}

impl<T: Serialize + 'static> Encodable for T {
    fn describe(&self) -> Option<Described> {
        let encode = || {
            let _encoding = Encoding::begin(Purpose::Inspecting);
            Described::new(self, &SentSchema::of(TypeId::of::<T>())).ok()
        };
        catch_unwind(AssertUnwindSafe(encode)).ok().flatten()
    }

    fn trace(&self) -> Vec<u8> {
        catch_unwind(AssertUnwindSafe(|| trace(self))).unwrap_or_default()
    }
}

/// Marks the thread as encoding until it is dropped, also by a panic.
struct Encoding;

impl Encoding {
    /// Marks the thread until the returned value is dropped. `purpose`: what the value is encoded for.
    #[inline]
    fn begin(purpose: Purpose) -> Self {
        PURPOSE.set(purpose);
        Self
    }
}

impl Drop for Encoding {
    #[inline]
    fn drop(&mut self) {
        PURPOSE.set(Purpose::None);
    }
}
