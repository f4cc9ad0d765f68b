//! One command that changes the founders, and the model of its effect.

use std::{collections::BTreeSet, time::Duration};

use dchan::{Addr, FounderChange, MembershipError, Node};
use tokio::time::timeout;

use crate::{history::Event, random::chance, world::Process};

/// How long a command waits for its change.
const TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) type Founders = BTreeSet<Addr>;

/// What a command reports, as the exit codes 0, 1 and 7 of `dchan founders` do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Changed,
    Refused,
    Unknown,
}

/// Draws a change. Its addresses are sometimes wrong, and it ignores which nodes are down.
pub(crate) fn draw_change(founders: &Founders, machines: &[Addr]) -> FounderChange {
    let draw = |is_founder: bool| {
        let fitting: Vec<_> =
            machines.iter().filter(|addr| founders.contains(addr) == is_founder).collect();
        let fitting = fastrand::choice(fitting).filter(|_| chance(0.85));
        fitting.unwrap_or(&machines[fastrand::usize(..machines.len())]).clone()
    };
    match fastrand::u8(..if founders.len() < 3 { 10 } else { 6 }) {
        0..2 => FounderChange::remove(draw(true)),
        2..4 => FounderChange::replace(draw(true), draw(false)),
        _ => FounderChange::add(draw(false)),
    }
}

impl Outcome {
    /// Makes a change through a node of this process, and records it.
    pub(crate) async fn of(process: &Process, node: &Node, change: FounderChange) -> Self {
        let what = format!("add {:?}, remove {:?}", change.added, change.removed);
        process.record(Event::Operated("command", what.clone()));
        let (outcome, name, text) = match timeout(TIMEOUT, node.change_founders(change)).await {
            Ok(Ok(())) => (Self::Changed, "changed", what),
            Ok(Err(MembershipError::FoundersNotChanged(why))) => (Self::Refused, "refused", why),
            _ => (Self::Unknown, "unknown", what),
        };
        process.record(Event::Operated(name, text));
        outcome
    }
}

/// Whether concurrent commands with these outcomes can have turned `before` into `after`, in some order.
pub(super) fn explains(
    before: &Founders,
    commands: &[(FounderChange, Outcome)],
    after: &Founders,
) -> bool {
    if commands.is_empty() {
        return before == after;
    }
    (0..commands.len()).any(|first| {
        let mut rest = commands.to_vec();
        let (change, outcome) = rest.remove(first);
        let if_made = || made(before, &change).is_some_and(|next| explains(&next, &rest, after));
        (outcome != Outcome::Refused && if_made())
            || (outcome != Outcome::Changed && explains(before, &rest, after))
    })
}

/// Returns the founders after a change, or `None` if it must be refused: a replacement keeps their number.
fn made(
    before: &Founders,
    FounderChange { added, removed, .. }: &FounderChange,
) -> Option<Founders> {
    let mut after = before.clone();
    after.retain(|addr| Some(addr) != removed.as_ref());
    after.extend(added.clone());
    (added.is_none() || removed.is_none() || after.len() == before.len()).then_some(after)
}
