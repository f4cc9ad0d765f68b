//! What a group needs of the state that it replicates.
//!
//! The user of a group implements [`StateMachine`]. The rest of the group knows the state only as an [`AnyState`], and
//! creates it through a [`StateType`].

use std::{any::Any, io, time::Duration};

/// The state of a [`Group`](super::Group). It is deterministic: it reads no clock, no file and no random number.
///
/// An entry of the log is a *command* with any number of *payloads*. The state never holds a payload. It keeps a
/// payload as a *blob*, which stays in the group's files, and refers to it by number.
pub trait StateMachine: Default + Send + 'static {
    /// What the leader learns from applying an entry.
    type Output: Send + 'static;

    /// Applies a committed entry. `now` is the [time of the group](super::Group::now) at which it was proposed, and
    /// never decreases.
    ///
    /// # Errors
    ///
    /// An error means that the command cannot be understood. The member then stops, as it must not skip an entry.
    fn apply(
        &mut self,
        command: &[u8],
        now: Duration,
        blobs: &mut dyn Blobs,
    ) -> io::Result<Self::Output>;

    /// Returns a copy of the state for a checkpoint. This runs under the state's lock, so it must be quick.
    fn freeze(&self) -> Frozen;

    /// Reads exactly the bytes that a [`Frozen`] state has written. They may come from another node.
    ///
    /// # Errors
    ///
    /// Fails if they cannot be read or are not valid.
    fn load(from: &mut dyn io::Read) -> io::Result<Self>;

    /// Reads the same bytes as [`load`](Self::load), and fails in the same cases. A member checks a snapshot while it
    /// still has its own state, so a large state should keep nothing of what it reads.
    ///
    /// # Errors
    ///
    /// Fails if they cannot be read or are not valid.
    fn check(from: &mut dyn io::Read) -> io::Result<()> {
        Self::load(from).map(drop)
    }

    /// Tells a state that was just loaded the [sizes](Blobs::size) of its blobs.
    fn on_loaded(&mut self, _size_of: &dyn Fn(u64) -> u64) {}
}

/// A state in which a member keeps marks of its own, outside the log. See [`Group::annotate`](super::Group::annotate).
pub trait Annotate: StateMachine {
    /// A borrow of the state that can change only the marks. Members differ in their marks, so neither
    /// [`apply`](StateMachine::apply) nor a checkpoint may depend on them.
    type Marks<'a>;

    /// Borrows the state for a change of its marks.
    fn marks(&mut self) -> Self::Marks<'_>;
}

/// Writes a copy of the state. It runs on a thread that may block.
pub type Frozen = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// The blobs of a group, while an entry is applied.
pub trait Blobs {
    /// Keeps the payload with this index in the entry, and returns the number of its blob. The numbers ascend, are the
    /// same on all members and are never reused. Returns `None` if the entry has no such payload.
    ///
    /// A payload can be kept several times. Its blobs share its bytes until a compaction or a snapshot writes each.
    fn keep(&mut self, payload: usize) -> Option<u64>;

    /// Releases a blob, so that compaction frees its space. Unknown numbers are ignored.
    fn release(&mut self, blob: u64);

    /// Releases a blob, and returns the [size](Self::size) that it had.
    fn release_sized(&mut self, blob: u64) -> u64 {
        let size = self.size(blob);
        self.release(blob);
        size
    }

    /// Returns the space that a blob takes on the disk, in bytes, or 0 if it is unknown. It serves for statistics, so
    /// what a checkpoint contains must not depend on it.
    fn size(&self, _blob: u64) -> u64 {
        0
    }
}

/// A [`StateMachine`] of any type, so that the engine is compiled once. Each method forwards to the one
/// that has its name without `_any`.
pub(crate) trait AnyState: Any + Send {
    fn apply_any(
        &mut self,
        command: &[u8],
        now: Duration,
        blobs: &mut dyn Blobs,
    ) -> io::Result<Box<dyn Any + Send>>;

    fn freeze_any(&self) -> Frozen;

    fn on_loaded_any(&mut self, size_of: &dyn Fn(u64) -> u64);
}

impl<S: StateMachine> AnyState for S {
    fn apply_any(
        &mut self,
        command: &[u8],
        now: Duration,
        blobs: &mut dyn Blobs,
    ) -> io::Result<Box<dyn Any + Send>> {
        let output = self.apply(command, now, blobs)?;
        Ok(Box::new(output))
    }

    fn freeze_any(&self) -> Frozen {
        self.freeze()
    }

    fn on_loaded_any(&mut self, size_of: &dyn Fn(u64) -> u64) {
        self.on_loaded(size_of);
    }
}

impl dyn AnyState {
    /// Returns the state as the type from which its [`StateType`] was made.
    pub(crate) fn typed<S: StateMachine>(&self) -> &S {
        (self as &dyn Any).downcast_ref().expect("the state has the type of its group")
    }

    /// Like [`typed`](Self::typed), for a change of the state.
    pub(crate) fn typed_mut<S: StateMachine>(&mut self) -> &mut S {
        (self as &mut dyn Any)
            .downcast_mut()
            .expect("the state has the type of its group")
    }
}

/// The functions that create the states of one type.
#[derive(Clone, Copy)]
pub(crate) struct StateType {
    /// Returns the state before the first entry.
    pub(crate) new: fn() -> Box<dyn AnyState>,
    /// Reads the state from a checkpoint.
    pub(crate) load: fn(&mut dyn io::Read) -> io::Result<Box<dyn AnyState>>,
    /// Verifies the same bytes as `load`, and returns an empty state, so that it can take the place of `load`.
    check: fn(&mut dyn io::Read) -> io::Result<Box<dyn AnyState>>,
}

impl StateType {
    pub(crate) fn of<S: StateMachine>() -> Self {
        Self {
            new: || Box::new(S::default()),
            load: |from| Ok(Box::new(S::load(from)?)),
            check: |from| {
                S::check(from)?;
                Ok(Box::new(S::default()))
            },
        }
    }

    /// Returns the same type, except that loading only [checks](StateMachine::check) a state.
    pub(crate) fn only_checked(self) -> Self {
        Self { load: self.check, ..self }
    }
}
