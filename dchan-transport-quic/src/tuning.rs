//! The QUIC transport parameters: flow control windows, timeouts, packet size and loss detection. `dchan-benches`
//! compares the result with gRPC and TCP.

use std::{sync::Arc, time::Duration};

use quinn::{EndpointConfig, MtuDiscoveryConfig, TransportConfig, VarInt};

use crate::close_bypass::CloseBypassFactory;

/// The maximum number of concurrent streams in each direction. The peer may open all of them at once, because all lanes
/// resume together after a reconnect. Further lanes share one stream. quinn's stream tables account for 102 KiB of an
/// idle connection's memory, counting both ends.
pub(crate) const MAX_STREAMS: u32 = 1024;
/// The flow control window of one stream, in bytes. It is smaller than [`SEND_WINDOW`], so that other lanes can still
/// send when one lane has lost a packet.
const STREAM_WINDOW: u32 = 3 << 20;
/// The flow control window of the whole connection, in bytes. It is larger than the peer's send window, including
/// [`PRIORITY_WINDOW`].
const CONNECTION_WINDOW: u32 = 12 << 20;
/// The maximum number of unacknowledged bytes that this side sends on all lanes together.
pub(crate) const SEND_WINDOW: u64 = 6 << 20;
/// The extra send window of the request lane, in bytes. The control lane gets twice as much.
pub(crate) const PRIORITY_WINDOW: u64 = 1 << 20;
/// A connection that receives nothing for this long is closed. `dchan-core` normally notices the missing heartbeats
/// earlier.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(12);
/// The interval at which an idle connection sends a packet, so that the peer does not close it.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// The maximum packet size in bytes, for loopback and networks with jumbo frames. Path MTU discovery determines the
/// size that a path supports. quinn passes ten packets at a time to the kernel, which accepts at most 65,507 bytes.
pub(crate) const MTU: u16 = 6550;
/// A packet counts as lost once one that was sent this many packets later is acknowledged. From that distance on, a
/// quinn receiver discards it as a possible duplicate, so it is useless to wait longer.
const PACKET_THRESHOLD: u32 = 129;
/// An overtaken packet also counts as lost this many round-trip times after it was sent. That allows it to be one round
/// trip late, and delays the retransmission of a packet that is really lost by as much.
const TIME_THRESHOLD: f32 = 2.0;

/// Returns the settings of an endpoint. They include the largest packet that it receives, which it tells its peers.
pub(crate) fn endpoint() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    // Path MTU discovery never exceeds the size that the peer announces, and quinn's default is 1,472 bytes. The call
    // fails only for sizes that QUIC does not allow.
    let _large_enough = config.max_udp_payload_size(MTU);
    config
}

/// Returns the settings of a connection, which are the same for the dialler and the listener.
///
/// An idle QUIC connection causes more wake-ups than a TCP connection, because the response to a heartbeat is
/// acknowledged by a separate packet.
pub(crate) fn config() -> Arc<TransportConfig> {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU);

    let mut config = TransportConfig::default();
    config
        .max_concurrent_uni_streams(MAX_STREAMS.into())
        // The protocol uses neither bidirectional streams nor datagrams, so the peer may not send any.
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(STREAM_WINDOW.into())
        .receive_window(CONNECTION_WINDOW.into())
        .send_window(SEND_WINDOW)
        .max_idle_timeout(IDLE_TIMEOUT.try_into().ok())
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL))
        .mtu_discovery_config(Some(mtu))
        // Each presumed loss shrinks the congestion window. If the packet arrives after all, quinn neither undoes that
        // nor raises its thresholds, so they must allow for reordering from the start.
        .packet_threshold(PACKET_THRESHOLD)
        .time_threshold(TIME_THRESHOLD)
        .congestion_controller_factory(Arc::<CloseBypassFactory>::default());
    Arc::new(config)
}
