//! A wrapper around Cubic congestion control that never holds back the packet that closes a connection.
//!
//! quinn-proto up to 0.11.19 does not send CONNECTION_CLOSE while the congestion window is full, and a closed
//! connection ignores the acknowledgements that would open the window. The peer then sees only silence
//! ([quinn#2785](https://github.com/quinn-rs/quinn/issues/2785)). Remove this module once a release has the fix.

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use quinn::{
    Connection, VarInt,
    congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig},
};
use quinn_proto::RttEstimator;

/// Closes a connection, and lifts its congestion window so that the closing packet is sent.
pub(crate) fn close_connection(connection: &Connection, code: VarInt, reason: &[u8]) {
    // quinn hands out only a clone of its controller, but the clone shares the flag with the original.
    let controller = connection.congestion_state().into_any();
    if let Ok(bypass) = controller.downcast::<CloseBypass>() {
        bypass.closing.store(true, Relaxed);
    }

    connection.close(code, reason);
}

/// Makes a [`CloseBypass`] around quinn's default congestion control for each connection.
#[derive(Debug, Default)]
pub(crate) struct CloseBypassFactory(Arc<CubicConfig>);

impl ControllerFactory for CloseBypassFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let inner = self.0.clone().build(now, current_mtu);
        Box::new(CloseBypass { inner, closing: Arc::default() })
    }
}

/// Congestion control whose window is unlimited once the connection is closing.
struct CloseBypass {
    inner: Box<dyn Controller>,
    /// Shared with the copy that [`close_connection`] gets from quinn.
    closing: Arc<AtomicBool>,
}

impl Controller for CloseBypass {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.inner.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.inner.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.inner.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.inner.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        if self.closing.load(Relaxed) {
            u64::MAX
        } else {
            self.inner.window()
        }
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), closing: self.closing.clone() })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
