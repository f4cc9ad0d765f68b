//! A QUIC connection over a simulated network path, in virtual time. It drives quinn's state machines without sockets.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::BytesMut;
use quinn_proto::{
    Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, ReadError, ServerConfig, StreamId,
    TransportConfig, WriteError,
};

use crate::{security::Security, tuning};

/// The resolution of the virtual clock.
const TICK: Duration = Duration::from_micros(100);
/// The largest UDP payload on Ethernet. The path drops larger packets.
const PATH_MTU: usize = 1472;
/// The time that one byte occupies the path, which makes 100 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_nanos(80);
/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(10);
/// The path drops a packet that would wait longer than this behind others.
const MAX_QUEUEING: Duration = Duration::from_millis(20);
/// One in this many packets suffers the path's fault.
const FAULT_INTERVAL: u64 = 100;

/// What the path does to one packet in a hundred, in each direction.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    None,
    Late(Duration),
    Lost,
}

/// Returns how many bytes one stream delivers in that much virtual time, if its sender has these settings.
pub(crate) fn bytes_delivered(config: Arc<TransportConfig>, fault: Fault, time: Duration) -> usize {
    let security = Security::default();
    let addr = "127.0.0.1:1".parse().unwrap();
    let server = security.server_config("listen", &addr).unwrap();
    let mut client = security.client_config("dial", &addr).unwrap();
    client.transport_config(config);

    let mut now = tokio::time::Instant::now().into_std();
    let end = now + time;
    let mut forward = Link::new(fault, now);
    let mut backward = Link::new(fault, now);

    let mut receiver = Host::new(Some(server));
    let mut sender = Host::new(None);
    let connecting = sender.endpoint.connect(now, client, peer_addr(), "localhost");
    sender.connection = Some(connecting.unwrap());

    let mut delivered = 0;
    while now < end {
        sender.receive(&mut backward, now);
        sender.write();
        sender.transmit(&mut forward, now);

        receiver.receive(&mut forward, now);
        delivered += receiver.read();
        receiver.transmit(&mut backward, now);

        now += TICK;
    }
    delivered
}

/// The address by which each host knows the other. Nothing is sent to it.
fn peer_addr() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 1).into()
}

/// One end of the path.
struct Host {
    endpoint: Endpoint,
    connection: Option<(ConnectionHandle, Connection)>,
    stream: Option<StreamId>,
}

impl Host {
    fn new(server: Option<ServerConfig>) -> Self {
        let config = Arc::new(tuning::endpoint());
        let seed = [u8::from(server.is_some()); 32];
        let endpoint = Endpoint::new(config, server.map(Arc::new), true, Some(seed));
        Self { endpoint, connection: None, stream: None }
    }

    /// Handles the packets that have arrived.
    fn receive(&mut self, link: &mut Link, now: Instant) {
        let mut response = Vec::new();
        while let Some(packet) = link.take_arrived(now) {
            match self.endpoint.handle(now, peer_addr(), None, None, packet, &mut response) {
                Some(DatagramEvent::NewConnection(incoming)) => {
                    let accepted = self.endpoint.accept(incoming, now, &mut response, None);
                    self.connection = Some(accepted.unwrap());
                }
                Some(DatagramEvent::ConnectionEvent(_, event)) => {
                    let (_, connection) = self.connection.as_mut().unwrap();
                    connection.handle_event(event);
                }
                Some(DatagramEvent::Response(_)) | None => panic!("a packet was refused"),
            }
        }
    }

    /// Offers the stream more than the path carries in a tick.
    fn write(&mut self) {
        let (_, connection) = self.connection.as_mut().unwrap();
        self.stream = self.stream.or_else(|| connection.streams().open(Dir::Uni));
        let Some(stream) = self.stream else {
            return;
        };

        match connection.send_stream(stream).write(&[0; 64 << 10]) {
            Ok(_) | Err(WriteError::Blocked) => {}
            Err(error) => panic!("{error}"),
        }
    }

    /// Reads all that has arrived in order, and returns its length.
    fn read(&mut self) -> usize {
        let Some((_, connection)) = &mut self.connection else {
            return 0;
        };
        self.stream = self.stream.or_else(|| connection.streams().accept(Dir::Uni));
        let Some(stream) = self.stream else {
            return 0;
        };

        let mut stream = connection.recv_stream(stream);
        let mut chunks = stream.read(true).unwrap();
        let mut len = 0;
        loop {
            match chunks.next(usize::MAX) {
                Ok(Some(chunk)) => len += chunk.bytes.len(),
                Err(ReadError::Blocked) => return len,
                ended => panic!("the stream has ended: {ended:?}"),
            }
        }
    }

    /// Handles the timers that are due, and sends all that the connection may send.
    fn transmit(&mut self, link: &mut Link, now: Instant) {
        let Some((handle, connection)) = &mut self.connection else {
            return;
        };
        connection.handle_timeout(now);

        while let Some(event) = connection.poll_endpoint_events() {
            if let Some(answer) = self.endpoint.handle_event(*handle, event) {
                connection.handle_event(answer);
            }
        }

        let mut packet = Vec::new();
        while connection.poll_transmit(now, 1, &mut packet).is_some() {
            link.send(&packet, now);
            packet.clear();
        }
    }
}

/// One direction of the path.
struct Link {
    fault: Fault,
    /// The number of packets that have entered the link.
    count: u64,
    /// When the last of them has left the queue.
    busy_until: Instant,
    /// The packets by their time of arrival and their number.
    in_flight: BTreeMap<(Instant, u64), BytesMut>,
}

impl Link {
    fn new(fault: Fault, now: Instant) -> Self {
        Self { fault, count: 0, busy_until: now, in_flight: BTreeMap::new() }
    }

    fn send(&mut self, packet: &[u8], now: Instant) {
        if packet.len() > PATH_MTU || self.busy_until > now + MAX_QUEUEING {
            return;
        }
        self.count += 1;
        self.busy_until = self.busy_until.max(now) + TIME_PER_BYTE * packet.len() as u32;

        let mut arrival = self.busy_until + DELAY;
        if self.count.is_multiple_of(FAULT_INTERVAL) {
            match self.fault {
                Fault::None => {}
                Fault::Late(by) => arrival += by,
                Fault::Lost => return,
            }
        }
        self.in_flight.insert((arrival, self.count), packet.into());
    }

    fn take_arrived(&mut self, now: Instant) -> Option<BytesMut> {
        let first = self.in_flight.first_entry()?;
        let (arrival, _) = *first.key();
        (arrival <= now).then(|| first.remove())
    }
}
