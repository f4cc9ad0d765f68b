//! A retry avoids the server that was tried, and `LeastBusy` counts the streams of all callers.

use std::time::Duration;

use super::{
    facts::{Stream, Streams},
    longest_transit,
};
use crate::{
    history::Service,
    model::{
        Run, Verdict, require,
        timeline::{FOREVER, meet},
    },
};

pub(super) fn check(run: &Run<'_>, streams: &Streams<'_>, stream: &Stream<'_>) -> Verdict {
    retry(run, streams, stream)?;
    // On the other service, full servers and the circuit breaker have a say too.
    if stream.options.service == Service::Smooth {
        least_busy(run, streams, stream)?;
    }
    Ok(())
}

fn retry(run: &Run<'_>, streams: &Streams<'_>, stream: &Stream<'_>) -> Verdict {
    // With a further retry, a request that was cancelled before it began could have tried the other server.
    let ([first, second], 1) = (&stream.handlers[..], stream.options.retries) else {
        return Ok(());
    };

    // A new client may not have reached all servers yet.
    if first.ended_at() < stream.options.client_since + longest_transit(run) {
        return Ok(());
    }

    let period = stream.called.at..second.began.at;
    let servers = streams.steady_servers(run, stream.options.service, period);
    let has_choice = servers.iter().any(|server| !may_be_skipped(streams, stream, server.number));
    require!(
        first.server != second.server || !has_choice,
        "the stream {} is retried on the server {}, which it has tried",
        stream.number,
        first.server
    );
    Ok(())
}

/// Whether the circuit breaker of a stream's client may be open for a server. It is for one that the stream has tried.
fn may_be_skipped(streams: &Streams<'_>, stream: &Stream<'_>, server: u64) -> bool {
    streams.handlers_on(server).any(|(other, _)| {
        let may_have_failed = other.options.retries > 0 || matches!(other.over, Some((_, Err(_))));
        other.process == stream.process && may_have_failed
    })
}

/// Checks that no server was less busy than the chosen one, by whatever the client may have known of them.
fn least_busy(run: &Run<'_>, streams: &Streams<'_>, stream: &Stream<'_>) -> Verdict {
    let Some(chosen) = stream.handlers.first() else {
        return Ok(());
    };
    let recently = stream.called.at.saturating_sub(longest_transit(run))..chosen.began.at;
    let is_informed = stream.options.client_since < recently.start;
    if !is_informed || !run.timeline.is_calm(Duration::ZERO..recently.end) {
        return Ok(());
    }

    let surely_busy = streams
        .handlers_on(chosen.server)
        .filter(|(_, it)| it.began.at < recently.start && recently.end < it.ended_at())
        .count();

    for other in streams.steady_servers(run, Service::Smooth, recently.clone()) {
        let mut perhaps_busy = 0;
        for (own, handler) in streams.handlers_on(other.number) {
            let until = handler.ended_at().max(own.ended.unwrap_or(FOREVER));
            perhaps_busy += usize::from(meet(&(own.called.at..until), &recently));
        }
        require!(
            surely_busy <= perhaps_busy,
            "the stream {} goes to the server {} although {} is less busy",
            stream.number,
            chosen.server,
            other.number
        );
    }
    Ok(())
}
