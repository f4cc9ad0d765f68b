//! Credit for a sender whose messages would be dropped if a receiver were slow: each receiver reports how much it has
//! taken, and the sender waits for that.

use anyhow::Context;
use dchan_benches::Setup;

/// How many steps of credit there are.
const CREDIT_STEPS: u64 = 16;

/// How many messages a receiver takes before it says so. All steps together are about 16 MiB, which is not more than a
/// server of NATS would hold for a receiver.
fn step(setup: &Setup) -> u64 {
    ((1 << 20) / setup.size.max(1) as u64).clamp(1, 1024)
}

/// What keeps the sender from sending more than is taken, if messages go one way.
pub(crate) enum Credit {
    /// A receiver says so, each time that it has taken as much as a step.
    Given { receiver: usize, taken: u64, step: u64 },
    /// The sender may send so many more: to each receiver, or in all if each message goes to one of them.
    Used { left: Vec<u64>, step: u64 },
    /// One message at a time, there and back, paced messages, or what loses nothing.
    None,
}

impl Credit {
    /// For a receiver before which so many others were started.
    pub(crate) fn given(setup: &Setup, before: usize) -> Self {
        let receiver = if setup.to_all { before } else { 0 };
        Self::Given { receiver, taken: 0, step: step(setup) }
    }

    /// For the sender.
    pub(crate) fn used(setup: &Setup) -> Self {
        let step = step(setup);
        let receivers = if setup.to_all { setup.receivers } else { 1 };
        Self::Used { left: vec![CREDIT_STEPS * step; receivers], step }
    }

    /// Counts a message that was taken. Returns what the receiver is to report then, if anything.
    pub(crate) fn take(&mut self) -> Option<String> {
        let Self::Given { receiver, taken, step } = self else {
            return None;
        };
        *taken += 1;
        if *taken < *step {
            return None;
        }
        *taken = 0;
        Some(receiver.to_string())
    }

    /// Whether a message may be sent. If so, it is counted.
    pub(crate) fn spend(&mut self) -> bool {
        let Self::Used { left, .. } = self else {
            return true;
        };
        let may = left.iter().all(|left| *left > 0);
        if may {
            left.iter_mut().for_each(|left| *left -= 1);
        }
        may
    }

    /// Adds what a receiver has reported.
    pub(crate) fn add(&mut self, report: &[u8]) -> anyhow::Result<()> {
        let Self::Used { left, step } = self else {
            anyhow::bail!("this side does not send")
        };
        let receiver: usize = std::str::from_utf8(report)?.parse()?;
        *left.get_mut(receiver).context("there is no such receiver")? += *step;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_receiver_counts() {
        let setup = Setup {
            senders: 1,
            receivers: 2,
            both_ways: false,
            to_all: true,
            last_may_miss: false,
            is_paced: false,
            size: 1 << 20,
        };
        let (mut sender, mut fast) = (Credit::used(&setup), Credit::given(&setup, 1));
        for _ in 0..CREDIT_STEPS {
            assert!(sender.spend());
            sender.add(fast.take().expect("each is a step").as_bytes()).expect("a receiver");
        }
        assert!(!sender.spend(), "the first one has taken nothing");
        sender.add(b"0").expect("a receiver");
        assert!(sender.spend());
        sender.add(b"2").expect_err("there are two");
    }
}
