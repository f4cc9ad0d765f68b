//! The two roles in a connection.

/// The role of this node in a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// The dialling node may send at once: it knows that the peer has read its hello.
    Dialler,
    /// The listening node sends after the first frame from the dialling node, which may still be reading the welcome.
    Listener,
}
