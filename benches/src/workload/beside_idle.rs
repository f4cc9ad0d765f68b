//! As many messages as go from one sender, beside other nodes that have sent one message and keep their senders open.

use futures::future::try_join_all;

use super::{next, throughput};
use crate::{Contender, Msg, Point, Side, contender::Over, report::Report};

pub(crate) async fn send(point: &Point, channel: &Over, to: &[String]) -> anyhow::Result<Report> {
    let setup = point.setup();
    let mut sides = Vec::new();
    for _ in 1..setup.senders {
        let mut idle = channel.connect(&setup, to).await?;
        // With that it has whatever room the receiver leaves to an idle sender.
        let mut receipt = idle.send_tracked(Msg { id: 0, body: vec![0; point.size] }).await?;
        receipt.taken().await?;
        sides.push(idle);
    }

    let mut busy = channel.connect(&setup, to).await?;
    let report = throughput::send(point, &mut busy).await?;

    // The others leave only when its last messages have been taken.
    busy.end().await?;
    try_join_all(sides.into_iter().map(Side::end)).await?;
    Ok(report)
}

pub(super) async fn receive(point: &Point, side: &mut impl Side) -> anyhow::Result<Report> {
    for _ in 1..point.setup().senders {
        next(side).await?;
    }
    throughput::receive(side).await
}
