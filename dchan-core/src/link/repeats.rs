//! Counts the messages of one batch that go to the same task as the message before them.
//!
//! After a batch with several messages, a connection gathers the replies of their tasks into one write. The items of one
//! stream wake only one task, whose reply has nothing to wait for. Messages are delivered on the thread that reads them,
//! so the count needs no way back through the layers.

use std::cell::Cell;

thread_local! {
    static LAST_TASK: Cell<Option<u64>> = const { Cell::new(None) };
    static REPEATS: Cell<u64> = const { Cell::new(0) };
}

/// Records that this thread delivers `count` messages, at least one, to the task that the caller knows by `key`.
pub(crate) fn on_messages_for_task(key: u64, count: u64) {
    let is_same_task = LAST_TASK.replace(Some(key)) == Some(key);
    let repeats = if is_same_task { count } else { count.saturating_sub(1) };
    REPEATS.set(REPEATS.get() + repeats);
}

/// Returns the number of repeats since the last call, and begins a new batch.
pub(super) fn take_repeats() -> u64 {
    LAST_TASK.set(None);
    REPEATS.take()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_of_a_task_s_messages_in_a_row_is_no_repeat() {
        on_messages_for_task(7, 1);
        on_messages_for_task(7, 10);
        on_messages_for_task(8, 2);
        assert_eq!(take_repeats(), 11);

        on_messages_for_task(8, 1);
        assert_eq!(take_repeats(), 0);
    }
}
