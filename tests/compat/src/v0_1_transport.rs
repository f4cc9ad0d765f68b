//! What carries frames.

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dchan::core::{
    Addr, AddrError, Connection, ErrorKind, Faults, Frame, FrameBatch, FrameSink, FrameStream,
    Identity, Incoming, LaneId, Listener, MemoryNetwork, Ready, Received, Transport,
    TransportError,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{has, is};

pub const ADDR_MAX: usize = Addr::MAX;

pub fn addr_host(this: &Addr) -> &str {
    Addr::host(this)
}

pub fn addr_port(this: &Addr) -> u16 {
    Addr::port(this)
}

pub fn addr_with_port(this: &Addr, port: u16) -> Addr {
    Addr::with_port(this, port)
}

pub fn addr_is_loopback(this: &Addr) -> bool {
    Addr::is_loopback(this)
}

pub fn addr_as_str(this: &Addr) -> &str {
    Addr::as_str(this)
}

pub fn error_kind_variants(it: ErrorKind) {
    match it {
        ErrorKind::Address => {}
        ErrorKind::InUse => {}
        ErrorKind::Unreachable => {}
        ErrorKind::TimedOut => {}
        ErrorKind::Broken => {}
        ErrorKind::Refused => {}
        ErrorKind::Protocol => {}
        ErrorKind::Exhausted => {}
        _ => {}
    }
}

pub fn error_kind_is_transient(this: ErrorKind) -> bool {
    ErrorKind::is_transient(this)
}

pub fn error_kind_word(this: ErrorKind) -> &'static str {
    ErrorKind::word(this)
}

pub fn transport_error_fields(it: TransportError) {
    is::<(ErrorKind, &'static str, Addr, Option<Box<dyn Error + Send + Sync>>)>((
        it.kind,
        it.operation,
        it.peer,
        it.source,
    ));
}

pub fn transport_error_new(
    kind: ErrorKind,
    operation: &'static str,
    peer: &Addr,
) -> TransportError {
    TransportError::new(kind, operation, peer)
}

pub fn transport_error_io(
    operation: &'static str,
    peer: &Addr,
    source: io::Error,
) -> TransportError {
    TransportError::io(operation, peer, source)
}

pub fn transport_error_before_it_stood(this: TransportError) -> TransportError {
    TransportError::before_it_stood(this)
}

pub fn transport_error_because(
    this: TransportError,
    source: impl Into<Box<dyn Error + Send + Sync>>,
) -> TransportError {
    TransportError::because(this, source)
}

pub fn frame_fields(it: Frame) {
    let Frame { lane, payload, last } = it;
    is::<(LaneId, Bytes, bool)>((lane, payload, last));
}

pub const FRAME_MAX: usize = Frame::MAX;

pub fn frame_new(lane: LaneId, payload: Bytes) -> Frame {
    Frame::new(lane, payload)
}

pub fn frame_batch_new() -> FrameBatch {
    FrameBatch::new()
}

pub fn frame_batch_push(this: &mut FrameBatch, frame: Frame) {
    FrameBatch::push(this, frame);
}

pub fn frame_batch_push_front(this: &mut FrameBatch, frame: Frame) {
    FrameBatch::push_front(this, frame);
}

pub fn frame_batch_pop(this: &mut FrameBatch) -> Option<Frame> {
    FrameBatch::pop(this)
}

pub fn frame_batch_take_where(
    this: &mut FrameBatch,
    wanted: impl FnMut(&Frame) -> bool,
) -> Option<Frame> {
    FrameBatch::take_where(this, wanted)
}

pub fn frame_batch_iter(this: &FrameBatch) -> impl Iterator<Item = &Frame> {
    FrameBatch::iter(this)
}

pub fn frame_batch_len(this: &FrameBatch) -> usize {
    FrameBatch::len(this)
}

pub fn frame_batch_bytes(this: &FrameBatch) -> usize {
    FrameBatch::bytes(this)
}

pub fn frame_batch_is_empty(this: &FrameBatch) -> bool {
    FrameBatch::is_empty(this)
}

pub fn transport_name(this: &dyn Transport) -> &'static str {
    Transport::name(this)
}

pub async fn transport_listen(
    this: &dyn Transport,
    at: &Addr,
) -> Result<Box<dyn Listener>, TransportError> {
    Transport::listen(this, at).await
}

pub async fn transport_dial(this: &dyn Transport, to: &Addr) -> Result<Connection, TransportError> {
    Transport::dial(this, to).await
}

pub fn listener_local_addr(this: &dyn Listener) -> Addr {
    Listener::local_addr(this)
}

pub async fn listener_accept(this: &mut dyn Listener) -> Result<Incoming, TransportError> {
    Listener::accept(this).await
}

pub fn incoming_fields(it: Incoming) {
    is::<(Addr, Ready)>((it.peer, it.ready));
}

pub fn incoming_new(
    peer: Addr,
    ready: impl Future<Output = Result<Connection, TransportError>> + Send + 'static,
) -> Incoming {
    Incoming::new(peer, ready)
}

pub fn connection_fields(it: Connection) {
    is::<(Box<dyn FrameSink>, Box<dyn FrameStream>, Addr, Option<Identity>)>((
        it.sink,
        it.stream,
        it.peer,
        it.identity,
    ));
}

pub fn connection_new(sink: impl FrameSink, stream: impl FrameStream, peer: Addr) -> Connection {
    Connection::new(sink, stream, peer)
}

pub fn connection_with_identity(this: Connection, identity: Identity) -> Connection {
    Connection::with_identity(this, identity)
}

pub fn identity_fields(it: Identity) {
    let Identity { names, certificate } = it;
    is::<(Vec<String>, Bytes)>((names, certificate));
}

pub fn identity_is_for(this: &Identity, host: &str) -> bool {
    Identity::is_for(this, host)
}

pub async fn frame_sink_send(
    this: &mut dyn FrameSink,
    batch: &mut FrameBatch,
) -> Result<(), TransportError> {
    FrameSink::send(this, batch).await
}

pub fn frame_sink_is_flushed(this: &dyn FrameSink) -> bool {
    FrameSink::is_flushed(this)
}

pub async fn frame_sink_close(this: Box<dyn FrameSink>) -> Result<(), TransportError> {
    FrameSink::close(this).await
}

pub async fn frame_stream_recv(
    this: &mut dyn FrameStream,
    batch: &mut FrameBatch,
) -> Result<Received, TransportError> {
    FrameStream::recv(this, batch).await
}

pub fn received_variants(it: Received) {
    match it {
        Received::Frames => {}
        Received::End => {}
    }
}

pub async fn addr_reach<T, F: Future<Output = Result<T, TransportError>>>(
    this: &Addr,
    connect: impl FnMut(SocketAddr) -> F,
) -> Result<T, TransportError> {
    Addr::reach(this, connect).await
}

pub fn faults_fields(it: Faults) {
    let Faults { delay, cut_every } = it;
    is::<(Range<Duration>, u64)>((delay, cut_every));
}

pub const MEMORY_NETWORK_BUFFER: usize = MemoryNetwork::BUFFER;

pub fn memory_network_new(seed: u64) -> MemoryNetwork {
    MemoryNetwork::new(seed)
}

pub fn memory_network_with_buffer(seed: u64, buffer: usize) -> MemoryNetwork {
    MemoryNetwork::with_buffer(seed, buffer)
}

pub fn memory_network_transport(this: &MemoryNetwork, node: &Addr) -> Arc<dyn Transport> {
    MemoryNetwork::transport(this, node)
}

pub fn memory_network_set_faults(this: &MemoryNetwork, faults: Faults) {
    MemoryNetwork::set_faults(this, faults);
}

pub fn memory_network_set_faults_between(this: &MemoryNetwork, a: &Addr, b: &Addr, faults: Faults) {
    MemoryNetwork::set_faults_between(this, a, b, faults);
}

pub fn memory_network_cut(this: &MemoryNetwork, a: &Addr, b: &Addr) {
    MemoryNetwork::cut(this, a, b);
}

pub fn memory_network_cut_all(this: &MemoryNetwork) {
    MemoryNetwork::cut_all(this);
}

pub fn memory_network_partition(this: &MemoryNetwork, a: &Addr, b: &Addr) {
    MemoryNetwork::partition(this, a, b);
}

pub fn memory_network_black_hole(this: &MemoryNetwork, from: &Addr, to: &Addr) {
    MemoryNetwork::black_hole(this, from, to);
}

pub fn memory_network_half_open(this: &MemoryNetwork, seen_by: &Addr, other: &Addr) {
    MemoryNetwork::half_open(this, seen_by, other);
}

pub fn memory_network_heal(this: &MemoryNetwork, a: &Addr, b: &Addr) {
    MemoryNetwork::heal(this, a, b);
}

pub fn memory_network_heal_all(this: &MemoryNetwork) {
    MemoryNetwork::heal_all(this);
}

pub fn memory_network_connections(this: &MemoryNetwork, a: &Addr, b: &Addr) -> usize {
    MemoryNetwork::connections(this, a, b)
}

has!(Addr: Send + Clone + PartialEq + Eq + PartialOrd + Ord + Hash + Serialize + DeserializeOwned);
has!(AddrError: Send + Clone + Debug + PartialEq + Eq + Error);
has!(ErrorKind: Send + Clone + Copy + Debug + PartialEq + Eq + Hash);
has!(TransportError: Send + Debug + Error);
has!(Frame: Send + Clone + Debug + PartialEq + Eq);
has!(FrameBatch: Send + Debug + Default);
has!(Incoming: Send);
has!(Ready: Send);
has!(Connection: Send + Debug);
has!(Identity: Send + Clone + Debug + PartialEq + Eq);
has!(Received: Send + Clone + Copy + Debug + PartialEq + Eq);
has!(Faults: Send + Clone + Debug + Default + PartialEq + Eq);
has!(MemoryNetwork: Send + Clone + Debug);
