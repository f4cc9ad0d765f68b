//! The items that a server sends to the caller of a stream.

use super::Input;
use crate::call::CheckedCaller;

/// Feeds in items with any numbers and sizes, and reads them in between.
pub fn stream_items(data: &[u8]) {
    CheckedCaller::read_head(data);

    let mut input = Input::new(data);
    let mut caller = CheckedCaller::new(u64::from(input.byte()).pow(2) + 1);
    while !input.is_empty() {
        let count = u64::from(input.byte() % 8);
        if count == 0 {
            caller.read_chunk();
            continue;
        }

        if count == 7 {
            let first = input.near(caller.due());
            let len = input.byte().into();
            // A refused bundle changes nothing, so the input can go on.
            caller.receive_bundle(first, input.bytes(len));
            continue;
        }

        let mut items = Vec::new();
        for due in caller.due()..caller.due() + count {
            items.push((input.near(due), usize::from(input.byte()).pow(2) / 2));
        }
        let is_unbroken = caller.receive(&items);
        if !is_unbroken {
            break;
        }
    }
    caller.finish();
}
