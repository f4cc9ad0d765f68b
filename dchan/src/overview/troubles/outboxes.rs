//! Detects outboxes whose rows do not reach their queues.

use super::{Kind, Trouble, count, list};
use crate::overview::{OutboxRow, units::time};

/// The age in seconds from which a row is late, even if no relay knows why.
const LATE_SECONDS: f64 = 30.0;
/// The number of queues and topics that a problem names.
const MAX_NAMED: usize = 3;

pub(super) fn find(outbox: &OutboxRow) -> impl Iterator<Item = Trouble> {
    let troubles = [fault(outbox), waiting(outbox), failed(outbox)];
    troubles.into_iter().flatten().map(|trouble| trouble.on("outbox", &outbox.name))
}

fn fault(outbox: &OutboxRow) -> Option<Trouble> {
    let (node, fault) = outbox.faults.first_key_value()?;
    let name = &outbox.name;
    let have_all_failed = outbox.faults.len() == outbox.relays.len();
    let what = if have_all_failed {
        format!("The outbox {name} is not relayed")
    } else {
        let relays = count(outbox.faults.len() as u64, "relay");
        format!("{relays} of the outbox {name} cannot work")
    };

    let trouble = Trouble::new(Kind::OutboxFault, what)
        .critical_if(have_all_failed)
        .cells(&["relays"])
        .why(format!("On {node}, {fault}."))
        .todo("Remove that cause. The rows stay in the table, and the relay keeps trying.");
    Some(trouble)
}

fn waiting(outbox: &OutboxRow) -> Option<Trouble> {
    let name = &outbox.name;
    let trouble = if let Some((first, reason)) = outbox.held.first_key_value() {
        // A row that cannot be deleted can also be a relay's fault, which is stated once.
        if outbox.held.len() == 1 && outbox.faults.values().next() == Some(reason) {
            return None;
        }

        // Relays report only some of them, so their number is unknown.
        let mut held: Vec<_> = outbox.held.keys().take(MAX_NAMED).map(String::as_str).collect();
        if outbox.held.len() > MAX_NAMED {
            held.push("others");
        }

        let what = format!("Rows for {} wait in the outbox {name}", list(&held));
        Trouble::new(Kind::OutboxWaits, what)
            .why(format!("For the {first}, {}.", reason.trim_end_matches('.')))
            .todo("Remove that cause. The rows then follow in their order.")
    } else if outbox.oldest >= LATE_SECONDS && outbox.faults.len() < outbox.relays.len() {
        let what = format!("The outbox {name} is {} behind", time(outbox.oldest));
        Trouble::new(Kind::OutboxWaits, what)
            .why("No queue or topic refuses its rows.")
            .todo("Unless it is catching up, look for a frozen relay, or for an old transaction in the database.")
    } else {
        return None;
    };
    Some(trouble.cells(&["oldest"]))
}

fn failed(outbox: &OutboxRow) -> Option<Trouble> {
    let failure = outbox.failure.as_ref()?;
    let what =
        format!("{} of the outbox {} cannot be pushed", count(outbox.failed, "row"), outbox.name);
    let trouble = Trouble::new(Kind::OutboxErrors, what)
        .cells(&["failed"])
        .why(format!("The first has the error: {failure}."))
        .todo("Correct the rows and set their column `error` to NULL, or delete them.");
    Some(trouble)
}
