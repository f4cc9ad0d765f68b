//! A caller gets an unbroken beginning of what one handler has sent, and `None` only after all of it and an `Ok`. Each
//! error has the cause that it names, so streams succeed where nothing goes wrong. Handlers keep to their slots and to
//! their callers' buffers, and end once their callers have left (`docs/calls.md`).
//!
//! That each stream and each handler ends at all is part of "all work ends".

mod balance;
mod errors;
mod facts;

use std::{collections::BTreeMap, time::Duration};

use self::facts::{Handler, Stream, Streams};
use super::{Run, Verdict, require, timeline::TRANSIT};
use crate::history::{Event, HandlerEnd, StreamEvent};

/// An item takes at least so many bytes of the caller's buffer.
const LEAST_ITEM_BYTES: usize = 32;

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let streams = Streams::of(run.history);
    slots(run, &streams)?;

    for stream in streams.calls.values() {
        items(stream)?;
        retries(run, stream)?;
        errors::check(run, &streams, stream)?;
        balance::check(run, &streams, stream)?;

        for handler in &stream.handlers {
            cancellation(run, stream, handler)?;
            // On several threads, a handler can use the room of an item before its caller has recorded that.
            if run.timeline.is_timed() {
                buffer(stream, handler)?;
            }
        }
    }
    Ok(())
}

/// Returns how long an item, a request or credit may be under way without a fault. Large messages can be ahead of it.
fn longest_transit(run: &Run<'_>) -> Duration {
    TRANSIT + 10 * run.plan.transfer_time()
}

fn slots(run: &Run<'_>, streams: &Streams<'_>) -> Verdict {
    let mut running = BTreeMap::new();
    for entry in run.history {
        match entry.event {
            Event::Stream(StreamEvent::Began { handler, server, .. }) => {
                running.insert(handler, server);
                let count = running.values().filter(|other| **other == server).count();
                require!(
                    count <= streams.servers[&server].options.slots,
                    "the handler {handler} exceeds the slots of the server {server}"
                );
            }
            Event::Stream(StreamEvent::Finished(handler, _)) => _ = running.remove(&handler),
            _ => {}
        }
    }
    Ok(())
}

fn items(stream: &Stream<'_>) -> Verdict {
    let number = stream.number;
    require!(
        stream.got.is_empty() || stream.source().is_some(),
        "the stream {number} is no unbroken beginning of what one handler has sent"
    );

    if matches!(stream.over, Some((_, Ok(())))) {
        let is_whole = |handler: &Handler<'_>| {
            handler.has_ended_as(HandlerEnd::ReturnedOk)
                && handler.refusal().is_none()
                && stream.has_all_of(handler)
        };
        require!(
            stream.got.len() == stream.options.len && stream.handlers.iter().any(is_whole),
            "the stream {number} ends with `None`, but is not whole"
        );
    }
    Ok(())
}

fn retries(run: &Run<'_>, stream: &Stream<'_>) -> Verdict {
    let (number, count) = (stream.number, stream.handlers.len());
    require!(
        count <= 1 + usize::from(stream.options.retries),
        "the stream {number} runs {count} times"
    );

    // After a fault, the request of an earlier try can arrive late.
    if let (Some((first_item, _)), Some(last)) = (stream.got.first(), stream.handlers.last()) {
        let is_calm = run.timeline.is_calm(stream.called.at..last.began.at);
        require!(
            last.began < *first_item || !is_calm,
            "the stream {number} is retried after an item"
        );
    }
    Ok(())
}

fn cancellation(run: &Run<'_>, stream: &Stream<'_>, handler: &Handler<'_>) -> Verdict {
    let (Some(left), Some((ended, _))) = (stream.ended, handler.ended) else {
        return Ok(());
    };

    let deadline = left.max(handler.began.at) + longest_transit(run);
    require!(
        ended <= deadline || !run.timeline.is_calm(stream.called.at..deadline),
        "the handler {} outlasts the caller of the stream {}",
        handler.number,
        stream.number
    );
    Ok(())
}

/// Checks that each item was admitted while the unread ones before it left room in the caller's buffer.
fn buffer(stream: &Stream<'_>, handler: &Handler<'_>) -> Verdict {
    let is_source = stream.source().is_some_and(|source| source.number == handler.number);
    for (position, item) in handler.items.iter().enumerate() {
        let Some((admitted, Ok(()))) = item.sent else {
            break;
        };

        let read = stream.got.iter().filter(|(got, _)| is_source && *got < admitted).count();
        let unread = &handler.items[read.min(position)..position];
        let bytes: usize = unread.iter().map(|it| it.content.len.max(LEAST_ITEM_BYTES)).sum();
        require!(
            bytes <= stream.options.buffer,
            "the handler {} is {bytes} bytes ahead of the caller of the stream {}",
            handler.number,
            stream.number
        );
    }
    Ok(())
}
