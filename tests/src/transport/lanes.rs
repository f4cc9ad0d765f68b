//! Rules for lanes, as nodes use them.

use dchan_core::{Frame, FrameBatch, FrameSink, FrameStream, LaneId, Limits, Received};
use tokio::task::yield_now;

use super::{
    TransportFixture,
    pair::{Pair, Role},
};
use crate::{
    bounded::bounded,
    failure::{Outcome, ensure},
};

/// The number of frames that one batch begins with.
const BATCH_FRAMES: usize = 256;

/// T-ORD-2: The lanes below `LaneId::FIRST`, which carry heartbeats, Raft and broadcasts, are as reliable as all others.
pub async fn t_ord_2(fixture: &dyn TransportFixture) -> Outcome {
    let sizes = [1, 2000, 0, Frame::MAX, 9, 100];

    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        for lane in (0..LaneId::FIRST.0).map(LaneId) {
            let mut sent = Vec::new();
            for (nth, size) in (0..18).zip(sizes.into_iter().cycle()) {
                sent.push(Frame::new(lane, vec![nth; size].into()));
            }

            let what = format!("frames of the reserved lane {lane}");
            let arrived = carry(&mut from.sink, &mut to.stream, &sent, &what).await?;
            ensure!(arrived == sent, "{what} were changed, repeated or reordered");
        }
    }
    Ok(())
}

/// T-LANES-2: A connection carries 65,536 unfinished lanes, which is the default of `Limits::lanes`. A lane lasts as
/// long as its channel, so a new lane must not wait for the end of another.
pub async fn t_lanes_2(fixture: &dyn TransportFixture) -> Outcome {
    let mut sent = Vec::new();
    for lane in (LaneId::FIRST.0..).take(Limits::default().lanes) {
        sent.push(Frame::new(LaneId(lane), "open".into()));
    }

    for role in Role::BOTH {
        let (mut from, mut to, _listener) = Pair::new(fixture).await?.by(role);
        let what = "first frames of unfinished lanes";
        let mut arrived = carry(&mut from.sink, &mut to.stream, &sent, what).await?;

        // There is no order across lanes.
        arrived.sort_by_key(|frame| frame.lane);
        ensure!(arrived == sent, "{what} were changed, or arrived on other lanes");
    }
    Ok(())
}

/// Sends the frames, and receives at least as many. A failure says how many of `what` have arrived.
async fn carry(
    sink: &mut Box<dyn FrameSink>,
    stream: &mut Box<dyn FrameStream>,
    frames: &[Frame],
    what: &str,
) -> Outcome<Vec<Frame>> {
    let mut arrived = FrameBatch::new();
    let receiving = async {
        while arrived.len() < frames.len() {
            let received = bounded("the next frame", stream.recv(&mut arrived)).await??;
            ensure!(received == Received::Frames, "the stream ended");

            // Both ends may share this thread, and `recv` need not wait while it has frames. On a slow machine, the
            // other end would read nothing from its socket for so long that it takes the connection for dead.
            yield_now().await;
        }
        Outcome::Ok(())
    };

    if let Err(failure) = tokio::try_join!(send_all(sink, frames), receiving) {
        let progress = format!("{} of {} {what} had arrived", arrived.len(), frames.len());
        return Err(failure.when(&progress));
    }
    Ok(arrived.iter().cloned().collect())
}

async fn send_all(sink: &mut Box<dyn FrameSink>, frames: &[Frame]) -> Outcome {
    let mut batch = FrameBatch::new();
    for chunk in frames.chunks(BATCH_FRAMES) {
        for frame in chunk {
            batch.push(frame.clone());
        }
        while !batch.is_empty() {
            sink.send(&mut batch).await?;
        }

        // `send` need not wait either, while the transport's buffers have room.
        yield_now().await;
    }

    // The empty batch flushes the sink.
    Ok(sink.send(&mut batch).await?)
}
