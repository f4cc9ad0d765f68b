//! The metadata that identifies a copy of a broadcast.

use super::ReceiptCell;

/// The key of the mark among the sending node's header entries.
const COPY_KEY: &str = "dchan.copy";

/// Identifies the broadcast that a copy belongs to (protocol rules 40 and 42).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyMark {
    /// Identifies the sequence of broadcasts from one node on one channel.
    pub(crate) stream: u64,
    pub(crate) number: u64,
    /// The time of the broadcast in microseconds since the Unix epoch, if it is a retained message.
    pub(crate) time: Option<u64>,
    /// The receiver was opened after the broadcast.
    pub(crate) is_late: bool,
}

impl CopyMark {
    /// Attaches the mark to a copy.
    pub(crate) fn attach_to(&self, receipt: &ReceiptCell) {
        let Self { stream, number, time, is_late } = self;
        let mut mark = format!("{stream:x} {number:x}");
        if let Some(time) = time {
            mark += &format!(" {time:x}");
        }
        if *is_late {
            mark += " late";
        }
        receipt.add_node_entry(COPY_KEY, &mark);
    }

    /// Returns the mark of a copy, or `None` if it has none. An unmarked copy follows the previous copy in its lane.
    pub(crate) fn of(receipt: &ReceiptCell) -> Option<Self> {
        let mark = receipt.node_entry(COPY_KEY)?;
        let mut parts = mark.split(' ');
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        let (stream, number, time) = (number()?, number()?, number());
        Some(Self { stream, number, time, is_late: parts.next() == Some("late") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_goes_with_its_copy() {
        for (time, is_late) in [(None, false), (Some(77), false), (Some(u64::MAX), true)] {
            let mark = CopyMark { stream: u64::MAX, number: 0, time, is_late };
            let receipt = ReceiptCell::patient();
            assert_eq!(CopyMark::of(&receipt), None);
            mark.attach_to(&receipt);
            assert_eq!(CopyMark::of(&receipt), Some(mark));
        }
        for damaged in ["", "7", "7 x", "-1 2", "7 10000000000000000"] {
            let receipt = ReceiptCell::patient();
            receipt.add_node_entry(COPY_KEY, damaged);
            assert_eq!(CopyMark::of(&receipt), None, "{damaged:?}");
        }
    }
}
