//! The way of a new message into a lane: the [`Balancer`] orders the lanes, and the [`LaneWriter`] puts the
//! [`Outgoing`] message into one. They touch only the lanes that they are given.

mod balancer;
mod least_busy;
mod open_call;
mod outgoing;
mod reserved;
mod writer;

pub(super) use self::{
    balancer::Balancer,
    least_busy::Patience,
    outgoing::Put,
    writer::{LaneWriter, try_begin_type},
};
pub(crate) use self::{open_call::OpenCall, outgoing::Outgoing, reserved::Reserved};

/// Where a sender stands in the line of those that wait for credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinePosition {
    /// It does not wait, and must leave enough credit for those that do.
    Outside,
    First,
}

/// Why no lane has accepted a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unassigned {
    /// No lane has credit beyond what waiting messages need.
    Full,
    /// The router is closed.
    Closed,
    /// The message cannot be encoded, or is too large: see [`Outgoing::fault`].
    Faulty,
}
