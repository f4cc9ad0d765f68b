//! The wire format of requests and responses.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, IgnoredAny},
};
use tokio::time::Instant;

use crate::{Boot, Namespace, NamespaceError, ReceiverId, config::SizeLimit, inbox::AnnouncedType};

/// From this number on, the requests and answers of a node service may be [large](SizeLimit::Large).
const FIRST_LARGE_SERVICE: u8 = 32;

/// A request on its way to a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request<T> {
    /// The process that waits for the answer.
    pub(super) caller: Boot,
    /// The number of the call in that process.
    pub(super) id: u64,
    /// How long the caller will still wait. `None` if the handler runs to completion.
    pub(super) within: Option<TimeLeft>,
    /// The trace context of the call, in the format of the W3C `traceparent` header.
    pub(super) trace: Option<String>,
    /// Whether the call goes to all servers. Its handler then begins in order, and an `Err` is [marked](Status::AnsweredErr).
    pub(super) is_to_all: bool,
    /// The first credit of a stream, in bytes. `None` if the caller expects a single answer.
    pub(super) credit: Option<u32>,
    pub(super) body: T,
}

/// The time for which a caller still waits. It is encoded in milliseconds, and computed when the request leaves,
/// because the request may have waited for a server.
#[derive(Clone, Copy, Debug)]
pub(super) enum TimeLeft {
    /// The deadline, in the process of the caller.
    Until(Instant),
    /// The remaining time, as decoded from a request.
    Millis(u32),
}

impl TimeLeft {
    /// Returns the time at which the caller stops waiting. For a caller in another process, the remaining time is
    /// counted from `arrived`, when the server received the request.
    pub(super) fn deadline(self, arrived: Instant) -> Instant {
        match self {
            Self::Until(deadline) => deadline,
            Self::Millis(millis) => arrived + Duration::from_millis(millis.into()),
        }
    }
}

impl Serialize for TimeLeft {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let millis = match self {
            Self::Until(deadline) => {
                let left = deadline.saturating_duration_since(Instant::now());
                // Round up, because a timeout of 0 would expire immediately.
                u32::try_from(left.as_millis() + 1).unwrap_or(u32::MAX)
            }
            Self::Millis(millis) => *millis,
        };
        millis.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TimeLeft {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u32::deserialize(deserializer).map(Self::Millis)
    }
}

/// A message to the answer receiver of a process: the answer to one of its calls, or a notification.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Response<T> {
    /// The number of the call, unless the [`Status`] gives it another meaning.
    pub(super) id: u64,
    pub(super) status: Status,
    pub(super) body: Option<T>,
}

/// The kind of a [`Response`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// The answer is in the body.
    Answered,
    /// The handler panicked.
    Panicked,
    /// The answer cannot be encoded.
    Unencodable,
    /// The call was dropped. The server that receives this must stop the handler.
    Cancelled,
    /// A sender that the recipient of this response passed in a message has arrived: see
    /// [`PassedSender`](crate::channel::PassedSender). The id is the number of the sender that the recipient keeps.
    SenderArrived,
    /// A sender that the origin of this response passed on in a message is lost. The id is the number of the private
    /// channel's receiver.
    SenderLost,
    /// The answer has `len` bytes, and may have `max`.
    TooLarge { len: u64, max: u64 },
    /// The answer to a call to all servers is in the body, and is an `Err`, which a quorum does not count.
    AnsweredErr,
    /// The request asks for a stream and the server gives single answers, or the reverse. No handler has run.
    WrongKind,
    /// The handler of a stream has begun, in the process `server`.
    Began { server: Boot },
    /// An item of a stream is in the body. The first has the number 0.
    Item { number: u64 },
    /// The handler of a stream has returned `Ok`, after `count` items.
    Ended { count: u64 },
    /// The handler of a stream has returned an `Err`, whose text is in the body.
    Failed,
    /// The server has given up a stream, because its caller has granted no credit for this long.
    Unread { within: Duration },
    /// The server has given up a stream, because the lane of its items has ended.
    Interrupted,
    /// The caller of a stream has read items. The server that receives this may send items until their total cost has
    /// reached `limit`.
    Credit { limit: u64 },
    /// Several items of a stream are in the body, from the number `first` on.
    Bundle { first: u64 },
}

/// A [`Status`] on the wire: its code, and two numbers that are 0 unless the status has them.
///
/// Every application compiles the decoder of its responses, and that of an enum with fields is many times larger.
type EncodedStatus = (u8, u64, u64);

impl Status {
    #[inline]
    fn encode(self) -> EncodedStatus {
        match self {
            Self::Answered => (0, 0, 0),
            Self::Panicked => (1, 0, 0),
            Self::Unencodable => (2, 0, 0),
            Self::Cancelled => (3, 0, 0),
            Self::SenderArrived => (4, 0, 0),
            Self::SenderLost => (5, 0, 0),
            Self::TooLarge { len, max } => (6, len, max),
            Self::AnsweredErr => (7, 0, 0),
            Self::WrongKind => (8, 0, 0),
            Self::Began { server } => (9, server.0, 0),
            Self::Item { number } => (10, number, 0),
            Self::Ended { count } => (11, count, 0),
            Self::Failed => (12, 0, 0),
            Self::Unread { within } => (13, within.as_secs(), within.subsec_nanos().into()),
            Self::Interrupted => (14, 0, 0),
            Self::Credit { limit } => (15, limit, 0),
            Self::Bundle { first } => (16, first, 0),
        }
    }

    #[inline]
    fn decode((code, first, second): EncodedStatus) -> Option<Self> {
        Some(match code {
            0 => Self::Answered,
            1 => Self::Panicked,
            2 => Self::Unencodable,
            3 => Self::Cancelled,
            4 => Self::SenderArrived,
            5 => Self::SenderLost,
            6 => Self::TooLarge { len: first, max: second },
            7 => Self::AnsweredErr,
            8 => Self::WrongKind,
            9 => Self::Began { server: Boot(first) },
            10 => Self::Item { number: first },
            11 => Self::Ended { count: first },
            12 => Self::Failed,
            13 => Self::Unread { within: duration_of(first, second)? },
            14 => Self::Interrupted,
            15 => Self::Credit { limit: first },
            16 => Self::Bundle { first },
            _ => return None,
        })
    }
}

/// Returns `None` if the sum overflows.
fn duration_of(secs: u64, nanos: u64) -> Option<Duration> {
    Duration::from_secs(secs).checked_add(Duration::from_nanos(nanos))
}

impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encode().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Status {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Self::decode(EncodedStatus::deserialize(deserializer)?) {
            Some(status) => Ok(status),
            None => Err(de::Error::custom("the status of a response is unknown")),
        }
    }
}

/// A [`Response`] whose body is not decoded.
#[derive(Debug)]
pub(super) struct EncodedResponse {
    pub(super) status: Status,
    /// The whole response.
    pub(super) message: Bytes,
    /// The type of the response, if it was announced and is not known to be compatible.
    pub(super) announced_type: Option<Arc<AnnouncedType>>,
}

/// Decodes the id and the status of a [`Response`]. Returns `None` if that fails, for example for an unknown status.
#[inline]
pub(super) fn read_head(
    message: &[u8],
    announced_type: Option<&AnnouncedType>,
) -> Option<(u64, Status)> {
    match announced_type {
        // The message begins with its own schema, so plain postcard cannot read it.
        Some(announced_type) if announced_type.is_in_messages() => {
            let response = announced_type.decode_answer::<Response<IgnoredAny>>(message).ok()?;
            Some((response.id, response.status))
        }
        _ => {
            // This runs for each item, and postcard's own function for numbers is not inlined.
            let mut rest = message;
            let id = take_varint(&mut rest)?;
            let code = *rest.split_off_first()?;
            let first = take_varint(&mut rest)?;
            let second = take_varint(&mut rest)?;
            Some((id, Status::decode((code, first, second))?))
        }
    }
}

/// Removes a `u64` as postcard writes it: seven bits in each byte, the lowest first, and the eighth set if more follow.
#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Returns the internal request channel of a service.
pub(crate) fn service(name: &str) -> Result<Namespace, NamespaceError> {
    // The name must be valid by itself. With the prefix, even an empty one would pass.
    Namespace::new(name)?;
    Namespace::new(&format!("{}{name}", Namespace::SERVICE))
}

/// Returns the channel and the id of a process's answer receiver, which is not in the membership view. Never returns
/// `None`, because the name of that channel is valid for every process.
pub(super) fn answers_of(process: Boot) -> Option<(Namespace, ReceiverId)> {
    let name = Namespace::new(&format!("{}answers/{process}", Namespace::INTERNAL)).ok()?;
    Some((name, ReceiverId { boot: process, counter: ReceiverId::ANSWERS }))
}

/// Like [`answers_of`], for the answers with this limit. Large ones have a receiver of their own, so that
/// `limits.message` still holds for the others.
pub(super) fn answer_receiver(process: Boot, limit: SizeLimit) -> Option<(Namespace, ReceiverId)> {
    let (name, id) = answers_of(process)?;
    let counter = if limit == SizeLimit::Large {
        ReceiverId::LARGE_ANSWERS
    } else {
        id.counter
    };
    Some((name, ReceiverId { counter, ..id }))
}

/// Returns the limit for the requests to a server, and for its answers. It is large for the node services 32 to 255.
pub(crate) fn size_limit_of(server: ReceiverId) -> SizeLimit {
    if server.node_service().is_some_and(|number| number >= FIRST_LARGE_SERVICE) {
        SizeLimit::Large
    } else {
        SizeLimit::Configured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_read_without_its_body() {
        let response = Response { id: 1 << 40, status: Status::Answered, body: Some("seven") };
        let bytes = postcard::to_vec(&response).unwrap();
        assert_eq!(read_head(&bytes, None), Some((1 << 40, Status::Answered)));
        assert_eq!(read_head(&[7], None), None);
        assert_eq!(read_head(&[0xff; 20], None), None);

        for number in [0, 127, 128, 1 << 56, u64::MAX] {
            let status = Status::TooLarge { len: number, max: !number };
            let bytes =
                postcard::to_vec(&Response::<()> { id: number, status, body: None }).unwrap();
            assert_eq!(read_head(&bytes, None), Some((number, status)));
        }
        assert_eq!(read_head(&[7, 99, 0, 0], None), None);
    }

    #[test]
    fn each_code_is_the_code_of_its_status() {
        let statuses: Vec<_> =
            (0..=u8::MAX).filter_map(|code| Status::decode((code, 5, 6))).collect();
        assert_eq!(statuses.len(), 17);
        for (code, status) in (0..).zip(statuses) {
            assert_eq!(status.encode().0, code);
            assert_eq!(Status::decode(status.encode()), Some(status));
        }
        assert_eq!(Status::decode((13, u64::MAX, u64::MAX)), None);
    }
}
