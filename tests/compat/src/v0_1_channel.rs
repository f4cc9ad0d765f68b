//! Senders, receivers, and their errors.

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

use dchan::core::{
    Delivery, Dropped, FlushError, Ledger, MembershipError, Namespace, NamespaceError, NodeId,
    OpenError, OwnedPermit, Permit, PermitError, Receipt, ReceiptError, Receiver, ReceiverId,
    RecvError, SendError, SendTimeoutError, Sender, TryRecvError, TrySendError,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{has, is};

pub fn send_error_variants(it: SendError<u64>) {
    match it {
        SendError::Closed(it) => is::<u64>(it),
        SendError::TooLarge { value, size, limit } => is::<(u64, u64, u64)>((value, size, limit)),
        SendError::Encode { value, reason } => is::<(u64, String)>((value, reason)),
        _ => {}
    }
}

pub fn send_error_into_inner<T>(this: SendError<T>) -> T {
    SendError::into_inner(this)
}

pub fn send_error_without_value<T>(this: SendError<T>) -> SendError<()> {
    SendError::without_value(this)
}

pub fn try_send_error_variants(it: TrySendError<u64>) {
    match it {
        TrySendError::Full(it) => is::<u64>(it),
        TrySendError::NoReceiver(it) => is::<u64>(it),
        TrySendError::Never(it) => is::<SendError<u64>>(it),
        _ => {}
    }
}

pub fn try_send_error_into_inner<T>(this: TrySendError<T>) -> T {
    TrySendError::into_inner(this)
}

pub fn try_send_error_without_value<T>(this: TrySendError<T>) -> TrySendError<()> {
    TrySendError::without_value(this)
}

pub fn send_timeout_error_variants(it: SendTimeoutError<u64>) {
    match it {
        SendTimeoutError::Timeout(it) => is::<u64>(it),
        SendTimeoutError::Never(it) => is::<SendError<u64>>(it),
        _ => {}
    }
}

pub fn send_timeout_error_into_inner<T>(this: SendTimeoutError<T>) -> T {
    SendTimeoutError::into_inner(this)
}

pub fn permit_error_variants(it: PermitError) {
    match it {
        PermitError::Closed => {}
        PermitError::Encoding => {}
        _ => {}
    }
}

pub fn receipt_error_variants(it: ReceiptError) {
    match it {
        ReceiptError::Unknown => {}
        ReceiptError::Undecodable => {}
        ReceiptError::NoReceiver => {}
        ReceiptError::TimedOut(it) => is::<Duration>(it),
        _ => {}
    }
}

pub fn flush_error_fields(it: FlushError) {
    let FlushError { unknown, dropped } = it;
    is::<(u64, u64)>((unknown, dropped));
}

pub fn recv_error_variants(it: RecvError) {
    match it {
        RecvError::Undecodable { from } => is::<(NodeId,)>((from,)),
        RecvError::SenderLost { from } => is::<(NodeId,)>((from,)),
        RecvError::NodeStopped => {}
        _ => {}
    }
}

pub fn try_recv_error_variants(it: TryRecvError) {
    match it {
        TryRecvError::Empty => {}
        TryRecvError::Closed => {}
        TryRecvError::Recv(it) => is::<RecvError>(it),
        _ => {}
    }
}

pub fn open_error_variants(it: OpenError) {
    match it {
        OpenError::Name(it) => is::<NamespaceError>(it),
        OpenError::Membership(it) => is::<MembershipError>(it),
        OpenError::NodeStopped => {}
        _ => {}
    }
}

pub fn permit_send<'a, T: Serialize + Send + 'static>(
    this: Permit<'a, T>,
    value: T,
) -> Result<(), TrySendError<T>> {
    Permit::send(this, value)
}

pub fn owned_permit_send<T: Serialize + Send + 'static>(
    this: OwnedPermit<T>,
    value: T,
) -> Result<Sender<T>, TrySendError<T>> {
    OwnedPermit::send(this, value)
}

pub fn owned_permit_release<T: Serialize + Send + 'static>(this: OwnedPermit<T>) -> Sender<T> {
    OwnedPermit::release(this)
}

pub fn receipt_taken(this: &mut Receipt) -> impl Future<Output = Result<(), ReceiptError>> + Send {
    Receipt::taken(this)
}

pub fn receipt_taken_within(
    this: &mut Receipt,
    time: Duration,
) -> impl Future<Output = Result<(), ReceiptError>> + Send {
    Receipt::taken_within(this, time)
}

pub fn receipt_outcome(this: &Receipt) -> Option<Result<(), ReceiptError>> {
    Receipt::outcome(this)
}

pub fn delivery_fields(it: Delivery<u64>) {
    is::<(u64, NodeId, bool, bool)>((it.value, it.from, it.rerouted, it.redelivered));
}

pub fn receiver_namespace<T: Send + 'static>(this: &Receiver<T>) -> &Namespace {
    Receiver::namespace(this)
}

pub fn receiver_id<T: Send + 'static>(this: &Receiver<T>) -> ReceiverId {
    Receiver::id(this)
}

pub fn receiver_close<T: Send + 'static>(this: &mut Receiver<T>) {
    Receiver::close(this);
}

pub fn receiver_hand_back<T: Send + 'static>(this: Receiver<T>) -> impl Future<Output = ()> + Send {
    Receiver::hand_back(this)
}

pub fn receiver_hand_back_with<T: Send + 'static>(
    this: Receiver<T>,
    untaken: Vec<T>,
) -> impl Future<Output = Vec<T>> {
    Receiver::hand_back_with(this, untaken)
}

pub fn receiver_recv<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
) -> impl Future<Output = Result<Option<T>, RecvError>> + Send {
    Receiver::recv(this)
}

pub fn receiver_recv_delivery<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
) -> impl Future<Output = Result<Option<Delivery<T>>, RecvError>> + Send {
    Receiver::recv_delivery(this)
}

pub fn receiver_recv_many<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
    buffer: &mut Vec<T>,
    limit: usize,
) -> impl Future<Output = Result<usize, RecvError>> + Send {
    Receiver::recv_many(this, buffer, limit)
}

pub fn receiver_try_recv<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
) -> Result<T, TryRecvError> {
    Receiver::try_recv(this)
}

pub fn receiver_blocking_recv<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
) -> Result<Option<T>, RecvError> {
    Receiver::blocking_recv(this)
}

pub fn sender_namespace<T>(this: &Sender<T>) -> &Namespace {
    Sender::namespace(this)
}

pub fn sender_is_closed<T>(this: &Sender<T>) -> bool {
    Sender::is_closed(this)
}

pub fn sender_closed<T>(this: &Sender<T>) -> impl Future<Output = ()> + Send {
    Sender::closed(this)
}

pub fn sender_wait_for_receivers<T>(
    this: &Sender<T>,
    count: usize,
) -> impl Future<Output = Result<(), PermitError>> + Send {
    Sender::wait_for_receivers(this, count)
}

pub fn sender_ledger<T>(this: &Sender<T>) -> Ledger {
    Sender::ledger(this)
}

pub fn sender_flush<T>(this: &Sender<T>) -> impl Future<Output = Result<(), FlushError>> + Send {
    Sender::flush(this)
}

pub fn sender_close<T>(this: Sender<T>) -> impl Future<Output = Result<(), FlushError>> + Send {
    Sender::close(this)
}

pub fn sender_send<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
) -> impl Future<Output = Result<(), SendError<T>>> + Send {
    Sender::send(this, value)
}

pub fn sender_send_tracked<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
) -> impl Future<Output = Result<Receipt, SendError<T>>> + Send {
    Sender::send_tracked(this, value)
}

pub fn sender_try_send<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
) -> Result<(), TrySendError<T>> {
    Sender::try_send(this, value)
}

pub fn sender_send_timeout<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
    time: Duration,
) -> impl Future<Output = Result<(), SendTimeoutError<T>>> + Send {
    Sender::send_timeout(this, value, time)
}

pub fn sender_blocking_send<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
) -> Result<(), SendError<T>> {
    Sender::blocking_send(this, value)
}

pub fn sender_reserve<T: Serialize + Send + 'static>(
    this: &Sender<T>,
) -> impl Future<Output = Result<Permit<'_, T>, PermitError>> + Send {
    Sender::reserve(this)
}

pub fn sender_reserve_owned<T: Serialize + Send + 'static>(
    this: Sender<T>,
) -> impl Future<Output = Result<OwnedPermit<T>, PermitError>> + Send {
    Sender::reserve_owned(this)
}

pub fn ledger_fields(it: Ledger) {
    is::<(u64, u64, u64, Dropped, u64, u64)>((
        it.accepted,
        it.taken,
        it.unknown,
        it.dropped,
        it.in_flight,
        it.rerouted,
    ));
}

pub fn dropped_fields(it: Dropped) {
    is::<(u64, u64)>((it.decode, it.no_receiver));
}

pub fn dropped_total(this: &Dropped) -> u64 {
    Dropped::total(this)
}

pub fn ledger_balances(this: &Ledger) -> bool {
    Ledger::balances(this)
}

has!(SendError<u64>: Send + Clone + PartialEq + Eq);
has!(TrySendError<u64>: Send + Clone + PartialEq + Eq);
has!(SendTimeoutError<u64>: Send + Clone + PartialEq + Eq);
has!(PermitError: Send + Clone + Copy + Debug + PartialEq + Eq + Error);
has!(ReceiptError: Send + Clone + Copy + Debug + PartialEq + Eq + Error);
has!(FlushError: Send);
has!(RecvError: Send + Clone + Copy + Debug + PartialEq + Eq + Error);
has!(TryRecvError: Send + Clone + Copy + Debug + PartialEq + Eq + Error);
has!(OpenError: Send + Debug + Error);
has!(Permit<'static, u64>: Send);
has!(OwnedPermit<u64>: Send);
has!(Receipt: Send + Debug);
has!(Receiver<u64>: Send);
has!(Delivery<u64>: Send + Clone + Debug + PartialEq + Eq);
has!(Sender<u64>: Send);
has!(Ledger: Send + Clone + Copy + Debug + Default + PartialEq + Eq + Hash + Serialize);
has!(Dropped: Send + Clone + Copy + Debug + Default + PartialEq + Eq + Hash + Serialize);
