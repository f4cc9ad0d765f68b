//! One stream after another, each read to its end. The caller counts.

use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::Instant;

use super::ping::{WARM_UP, percentiles};
use crate::{
    Point, Workload,
    contender::{StreamCaller, StreamReader, StreamRequest},
    report::Report,
};

/// The cases of [`Workload::BesideStreams`].
pub(super) const ALONE: &str = "alone";
pub(super) const ONE_UNREAD: &str = "one unread";
pub(super) const MANY_IDLE: &str = "10000 idle";

const IDLE_STREAMS: usize = 10_000;
/// A server needs so many slots: for the idle streams, for the one that is timed, and for one that has just ended.
pub(crate) const MOST_OPEN: usize = IDLE_STREAMS + 2;

/// The length of the streams that are timed beside others.
const SHORT_STREAM: u64 = 10;
/// A stream has fewer items where these would have more bytes, so that no stream takes many seconds.
const MOST_BYTES: u64 = 256 << 20;

/// Reads streams for a while, and at least one. It counts their items, and times each from the request to the end.
pub(crate) async fn ask(point: &Point, mut caller: impl StreamCaller) -> anyhow::Result<Report> {
    let size = point.size as u64;
    let (count, others) = match point.workload {
        Workload::BesideStreams => {
            (SHORT_STREAM, open_others(&mut caller, &point.case, size).await?)
        }
        _ => (point.case.parse()?, Vec::new()),
    };
    let count = count.min(MOST_BYTES.div_ceil(size.max(1)));
    let request = StreamRequest { count, size, stays_open: false };

    let mut took = Vec::new();
    let mut elapsed = Duration::ZERO;
    while elapsed.as_secs_f64() < point.secs {
        let began = Instant::now();
        read_whole(caller.call(request).await?, request).await?;
        let time = began.elapsed();
        took.push(time);
        elapsed += time;
    }

    drop(others);
    caller.end().await?;

    let items = took.len() as u64 * count;
    took.drain(..WARM_UP.min(took.len() / 2));
    Ok(Report {
        count: items,
        secs: elapsed.as_secs_f64(),
        percentiles: percentiles(took),
        ..Report::default()
    })
}

/// Opens the streams that stay open during a case. The first item of each shows that its handler runs.
async fn open_others<C: StreamCaller>(
    caller: &mut C,
    case: &str,
    size: u64,
) -> anyhow::Result<Vec<C::Reader>> {
    let (streams, count) = match case {
        ALONE => (0, 0),
        // It has no end, so memory would show if its handler were not stopped.
        ONE_UNREAD => (1, u64::MAX),
        MANY_IDLE => (IDLE_STREAMS, 1),
        _ => anyhow::bail!("there is no case {case:?}"),
    };

    let mut readers = Vec::with_capacity(streams);
    for _ in 0..streams {
        let mut reader = caller.call(StreamRequest { count, size, stays_open: true }).await?;
        reader.next_item().await?.context("a stream has ended without an item")?;
        readers.push(reader);
    }
    Ok(readers)
}

async fn read_whole(mut reader: impl StreamReader, request: StreamRequest) -> anyhow::Result<()> {
    let mut next = 0;
    while let Some(item) = reader.next_item().await? {
        ensure!(item.id == next, "expected item {next}, found {}", item.id);
        ensure!(item.body.len() as u64 == request.size, "an item has {} bytes", item.body.len());
        next += 1;
    }

    ensure!(next == request.count, "{} items were asked for, and {next} came", request.count);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contender::StreamItem;

    /// A stream of the items with these ids.
    struct Fixed(std::slice::Iter<'static, u64>);

    impl StreamReader for Fixed {
        async fn next_item(&mut self) -> anyhow::Result<Option<StreamItem>> {
            Ok(self.0.next().map(|&id| StreamItem { id, body: vec![0; 4].into() }))
        }
    }

    #[tokio::test]
    async fn only_a_whole_stream_counts() {
        let request = StreamRequest { count: 3, size: 4, stays_open: false };
        read_whole(Fixed([0, 1, 2].iter()), request).await.expect("it is whole");

        read_whole(Fixed([0, 1].iter()), request).await.expect_err("it is cut");
        read_whole(Fixed([0, 1, 1].iter()), request)
            .await
            .expect_err("an item is repeated");

        let larger = StreamRequest { size: 5, ..request };
        read_whole(Fixed([0, 1, 2].iter()), larger)
            .await
            .expect_err("the items are cut");
    }
}
