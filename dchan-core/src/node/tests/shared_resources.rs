//! A peer that is frozen holds its part of what all peers share. The others go on.

use std::time::Duration;

use serde_bytes::ByteBuf;
use tokio::time::{Instant, timeout};

use super::{Cluster, jobs::soon};
use crate::{Config, Faults, Node};

const ONE_WAY: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns how long it takes until `to` has received so many messages of this size.
async fn transfer(from: &Node, to: &Node, messages: usize, size: usize) -> Duration {
    let mut receiver = to.receiver::<ByteBuf>("healthy").await.unwrap();
    let sender = from.sender::<ByteBuf>("healthy").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();

    let began = Instant::now();
    let sending = async {
        for _ in 0..messages {
            sender.send(vec![0; size].into()).await.unwrap();
        }
    };
    let receiving = async {
        for _ in 0..messages {
            receiver.recv().await.unwrap().unwrap();
        }
    };
    soon("the transfer", async { tokio::join!(sending, receiving) }).await;
    let took = began.elapsed();

    receiver.hand_back().await;
    took
}

/// Each lane may always hold 64 KiB, or one message of any size, and its receiver must acknowledge that at once.
#[tokio::test(start_paused = true)]
async fn a_frozen_receiver_that_holds_the_memory_budget_leaves_others_64_kib_a_round_trip() {
    const TOTAL: usize = 2 << 20;
    let small_budget: fn(&mut Config) = |config| config.limits.retained = 1 << 20;
    let Cluster { network, a, b, c, .. } =
        Cluster::start_with([small_budget, |_| {}, |_| {}]).await;
    network.set_faults(Faults { delay: ONE_WAY..ONE_WAY, cut_every: 0 });

    let _receiver = c.receiver::<ByteBuf>("frozen").await.unwrap();
    let sender = a.sender::<ByteBuf>("frozen").await.unwrap();
    while timeout(SECOND, sender.send(vec![0; 100_000].into())).await.is_ok() {}
    network.partition(a.addr(), c.addr());

    let round_trips = (TOTAL / (64 << 10)) as u32;
    for size in [1000, 100_000, TOTAL] {
        assert!(a.inner().shared.budget.is_used_up());
        let took = transfer(&a, &b, TOTAL / size, size).await;
        assert!(took < 2 * round_trips * (2 * ONE_WAY), "{size} bytes: {took:?}");
    }
}
