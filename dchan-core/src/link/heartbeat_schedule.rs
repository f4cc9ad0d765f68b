//! The timing of heartbeats on one connection (rule `link-idle`).

use std::time::Duration;

use tokio::{sync::Notify, time::Instant};

use super::Side;
use crate::Timers;

/// Decides when to send heartbeats to a peer.
///
/// On an idle connection, a node wakes up once to send a heartbeat and once to receive the peer's. To coalesce the two
/// wakeups, the listening node sends its heartbeat as a reply whenever the peer's arrives in the second half of its own
/// period. It then waits slightly longer than one period, so that the peer is first the next time too.
pub(super) struct HeartbeatSchedule {
    period: Duration,
    side: Side,
    timers: Timers,
    /// When the last heartbeat was due.
    last: Instant,
    /// The last heartbeat was a reply to a frame from the peer.
    was_reply: bool,
}

impl HeartbeatSchedule {
    /// Creates the schedule, and sends nothing: the next heartbeat is due as if one had been sent now.
    pub(super) fn new(period: Duration, side: Side, timers: Timers) -> Self {
        Self { period, side, timers, last: Instant::now(), was_reply: false }
    }

    /// Sets the time between two heartbeats, from the last one on.
    pub(super) fn set_period(&mut self, period: Duration) {
        self.period = period;
    }

    /// Called when a heartbeat is sent before it is due: the next one is due a period from now.
    pub(super) fn restart(&mut self) {
        self.last = Instant::now();
        self.was_reply = false;
    }

    /// Waits until the next heartbeat is due. The listening node can send it earlier, as a reply to the peer's. `heard`
    /// must be notified of the first frame from the peer after each heartbeat.
    ///
    /// With `is_silent`, the period is one sixteenth longer. An operating system reports a closed UDP port only once
    /// per second, in response to the first datagram of that second. With a fixed period that datagram would always be
    /// a heartbeat, and never the dial that needs the report.
    pub(super) async fn next(&mut self, heard: &Notify, is_silent: bool) {
        if is_silent {
            self.last += self.period / 16;
        }

        match self.side {
            Side::Dialler => self.timers.sleep_until(self.last + self.period).await,
            Side::Listener => self.was_reply = self.next_or_reply(heard).await,
        }
        self.last = Instant::now();
    }

    /// Waits in the role of the node that was dialled. Returns whether the heartbeat is a reply.
    async fn next_or_reply(&self, heard: &Notify) -> bool {
        // After a reply, the peer's next heartbeat is expected in one period. The timer is set well beyond that, so
        // that it is moved before it expires: tokio's timers wake the runtime up to 64 ms early.
        let wait = if self.was_reply {
            self.period * 5 / 4
        } else {
            self.period
        };
        let mut until = self.last + wait;

        loop {
            tokio::select! {
                biased;
                () = self.timers.sleep_until(until) => return false,
                () = heard.notified() => {}
            }
            if self.last.elapsed() >= self.period / 2 {
                return true;
            }

            // The peer's frame came too early for a reply, so the heartbeat is sent slightly after one period. If the
            // peer sends data, that is soon enough to notice its silence in time. If its heartbeats closely follow this
            // node's, the extra sixteenth shifts them each time, until they arrive in the second half of the period.
            until = self.last + self.period * 17 / 16;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, collections::BTreeSet, rc::Rc};

    use tokio::{
        task::{LocalSet, spawn_local},
        time::sleep,
    };

    use super::*;

    const PERIOD: Duration = Duration::from_millis(240);
    const PERIODS: u32 = 100;

    /// One end of an idle connection.
    #[derive(Default)]
    struct End {
        heard: Notify,
        beats: RefCell<Vec<Instant>>,
        wakes: RefCell<BTreeSet<Instant>>,
    }

    impl End {
        /// Sends heartbeats until it is dropped. They arrive after `delay`, or never.
        async fn run(self: Rc<Self>, side: Side, other: Rc<Self>, delay: Option<Duration>) {
            let mut beats = HeartbeatSchedule::new(PERIOD, side, Timers::default());
            loop {
                if let Some(delay) = delay {
                    let other = other.clone();
                    spawn_local(async move {
                        sleep(delay).await;
                        other.wakes.borrow_mut().insert(Instant::now());
                        other.heard.notify_one();
                    });
                }
                beats.next(&self.heard, false).await;
                self.wakes.borrow_mut().insert(Instant::now());
                self.beats.borrow_mut().push(Instant::now());
            }
        }

        fn gaps(&self) -> Vec<Duration> {
            self.beats.borrow().windows(2).map(|pair| pair[1] - pair[0]).collect()
        }
    }

    /// Runs a connection whose dialled end starts `later`. `there` and `back` are the delays in each direction.
    async fn link(
        later: Duration,
        there: Option<Duration>,
        back: Option<Duration>,
    ) -> [Rc<End>; 2] {
        let ends: [Rc<End>; 2] = Default::default();
        let [dialler, listener] = ends.clone();
        let tasks = LocalSet::new();
        tasks.spawn_local(dialler.clone().run(Side::Dialler, listener.clone(), there));
        tasks.spawn_local(async move {
            sleep(later).await;
            listener.run(Side::Listener, dialler, back).await;
        });
        tasks.run_until(sleep(PERIOD * PERIODS)).await;
        for end in &ends {
            let gaps = end.gaps();
            assert!(
                gaps.iter().all(|gap| *gap <= PERIOD * 5 / 4),
                "{later:?}, {there:?}: {gaps:?}"
            );
            assert!(gaps.iter().all(|gap| *gap >= PERIOD / 2), "{later:?}, {there:?}: {gaps:?}");
        }
        ends
    }

    #[tokio::test(start_paused = true)]
    async fn the_dialled_end_of_an_idle_link_wakes_up_once_a_period() {
        for later in (0..=240).step_by(8).map(Duration::from_millis) {
            for delay in [0, 1, 50, 200, 500].map(Duration::from_millis) {
                let [dialler, listener] = link(later, Some(delay), Some(delay)).await;
                let least = PERIODS as usize;
                let wakes = listener.wakes.borrow().len();
                assert!(wakes <= least + 16, "{later:?}, {delay:?}: {wakes}");
                assert!(dialler.wakes.borrow().len() <= 2 * least + 1, "{later:?}, {delay:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_end_that_hears_nothing_speaks_all_the_same() {
        for (there, back) in
            [(None, None), (None, Some(Duration::ZERO)), (Some(Duration::ZERO), None)]
        {
            for end in link(Duration::from_millis(100), there, back).await {
                assert!(end.beats.borrow().len() as u32 >= PERIODS - 2);
            }
        }
    }
}
