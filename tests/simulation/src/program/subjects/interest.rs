//! Random subjects and patterns. Most subjects are wanted by few processes, so publishers leave out most copies.

use crate::random::pick;

const ROOMS: u8 = 6;

/// How much the subscriptions of one session want.
#[derive(Clone, Copy)]
pub(super) enum Interest {
    /// Only literal subjects.
    Literals,
    /// Also patterns that begin with a literal part.
    Prefixes,
    /// Also patterns that begin with a wildcard.
    Anything,
}

/// A pattern, and a subject that it matches.
pub(super) struct Wanted {
    pub(super) pattern: String,
    pub(super) subject: String,
}

impl Interest {
    pub(super) fn draw() -> Self {
        pick(&[Self::Literals, Self::Literals, Self::Prefixes, Self::Prefixes, Self::Anything])
    }

    /// Draws a pattern by putting wildcards into a subject.
    pub(super) fn draw_wanted(self) -> Wanted {
        let subject = draw_subject();
        let mut parts: Vec<_> = subject.split('.').collect();
        let first_wildcard = match self {
            Self::Literals => parts.len(),
            Self::Prefixes => fastrand::usize(1..=parts.len()),
            Self::Anything => fastrand::usize(0..=parts.len()),
        };

        if first_wildcard < parts.len() {
            match fastrand::u8(..3) {
                0 => parts[first_wildcard] = "*",
                1 => parts[first_wildcard..].fill("*"),
                _ => {
                    parts.truncate(first_wildcard);
                    parts.push(">");
                }
            }
        }
        Wanted { pattern: parts.join("."), subject }
    }
}

pub(super) fn draw_subject() -> String {
    let room = fastrand::u8(..ROOMS);
    match fastrand::u8(..8) {
        0..4 => format!("room.{room}"),
        4..6 => format!("room.{room}.typing"),
        // Hardly any of these is ever wanted twice.
        6 => format!("user.{}.seen", fastrand::u16(..1000)),
        _ => "room".into(),
    }
}
