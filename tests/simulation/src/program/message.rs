//! Two versions of the message type, and their conversion to and from the [`Content`] in the history.

use std::{net::SocketAddr, sync::LazyLock};

use dchan::Headers;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::App;
use crate::{
    history::{Content, Kind, MessageId},
    plan::{Feature, MAX_PARTED_BYTES},
    random::{chance, pick},
};

pub(super) const HEADER: &str = "id";
/// Bodies begin at one of this many positions in [`NOISE`].
const BODY_OFFSETS: usize = 4093;

/// Each body is a part of these bytes, which makes it cheap to create and to verify.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; BODY_OFFSETS + 2 * MAX_PARTED_BYTES];
    fastrand::Rng::with_seed(1).fill(&mut noise);
    noise
});

/// A version of the message type.
pub(super) trait Message:
    Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
    const IS_OLD: bool;

    fn new(content: Content) -> Self;

    /// Returns the id, the key, the kind and the body.
    fn parts(&self) -> (u64, u32, Kind, &[u8]);

    /// Returns the address in the message, if it is one.
    fn address(&self) -> Option<SocketAddr>;

    fn content(&self, headers: &Headers) -> Content {
        let ((id, key, kind, body), header) = (self.parts(), headers.get(HEADER));
        let (id, len) = (MessageId(id), body.len());
        let is_intact = body == body_of(id, len)
            && self.address() == Some(address_of(id))
            && header.is_none_or(|text| text == header_of(id));
        Content { id, key, kind, len, has_header: header.is_some(), is_intact }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Old {
    id: u32,
    key: u32,
    status: OldStatus,
    from: SocketAddr,
    #[serde(with = "serde_bytes")]
    body: Vec<u8>,
}

/// Compared with [`Old`], fields are reordered, one is added, a number is wider, a variant is inserted, and an
/// address is a text.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct New {
    key: u32,
    id: u64,
    note: Option<String>,
    status: NewStatus,
    from: String,
    #[serde(with = "serde_bytes")]
    body: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum OldStatus {
    Paid,
    Declined,
    Poison,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum NewStatus {
    Paid,
    Refunded,
    Declined,
    Poison,
}

impl Message for Old {
    const IS_OLD: bool = true;

    fn new(Content { id, key, kind, len, .. }: Content) -> Self {
        let status = match kind {
            Kind::Paid | Kind::Refunded => OldStatus::Paid,
            Kind::Declined => OldStatus::Declined,
            Kind::Poison => OldStatus::Poison,
        };
        Self { id: id.0 as u32, key, status, from: address_of(id), body: body_of(id, len).to_vec() }
    }

    fn address(&self) -> Option<SocketAddr> {
        Some(self.from)
    }

    fn parts(&self) -> (u64, u32, Kind, &[u8]) {
        let kind = match self.status {
            OldStatus::Paid => Kind::Paid,
            OldStatus::Declined => Kind::Declined,
            OldStatus::Poison => Kind::Poison,
        };
        (self.id.into(), self.key, kind, &self.body)
    }
}

impl Message for New {
    const IS_OLD: bool = false;

    fn new(Content { id, key, kind, len, .. }: Content) -> Self {
        let status = match kind {
            Kind::Paid => NewStatus::Paid,
            Kind::Refunded => NewStatus::Refunded,
            Kind::Declined => NewStatus::Declined,
            Kind::Poison => NewStatus::Poison,
        };
        let note = (id.0 % 7 == 0).then(|| "a note".into());
        let from = address_of(id).to_string();
        Self { key, id: id.0, note, status, from, body: body_of(id, len).to_vec() }
    }

    fn address(&self) -> Option<SocketAddr> {
        self.from.parse().ok()
    }

    fn parts(&self) -> (u64, u32, Kind, &[u8]) {
        let kind = match self.status {
            NewStatus::Paid => Kind::Paid,
            NewStatus::Refunded => Kind::Refunded,
            NewStatus::Declined => Kind::Declined,
            NewStatus::Poison => Kind::Poison,
        };
        (self.id, self.key, kind, &self.body)
    }
}

impl App {
    /// Draws the content of a message that every version can read.
    pub(super) fn draw_content(&self) -> Content {
        let len = match self.plan().uses(Feature::LargeMessages, 0.1) {
            true if chance(0.05) => self.plan().max_message + 1000,
            true => fastrand::usize(..pick(&[8000, 40_000, self.plan().max_message - 2000])),
            false => fastrand::usize(..64),
        };
        let (id, key) = (self.next_id(), fastrand::u32(..4));
        let kind = pick(&[Kind::Paid, Kind::Declined]);
        let has_header = self.plan().uses(Feature::Headers, 0.4);
        Content { id, key, kind, len, has_header, is_intact: true }
    }

    /// Like [`draw_content`](Self::draw_content), but some messages are poison, or unreadable for the old version.
    pub(super) fn draw_any_content<T: Message>(&self) -> Content {
        let mut content = self.draw_content();
        if !T::IS_OLD && self.plan().uses(Feature::ChangedTypes, 0.06) {
            content.kind = Kind::Refunded;
        } else if self.plan().uses(Feature::PoisonJobs, 0.004) {
            content.kind = Kind::Poison;
        }
        content
    }
}

pub(super) fn headers_of(content: Content) -> Headers {
    content
        .has_header
        .then(|| (HEADER, header_of(content.id)))
        .into_iter()
        .collect()
}

pub(super) fn header_of(id: MessageId) -> String {
    id.0.to_string()
}

/// Both variants occur, as a schema learns each from its first value.
fn address_of(MessageId(id): MessageId) -> SocketAddr {
    match id % 5 {
        0 => (u128::from(id).to_be_bytes(), id as u16).into(),
        _ => ((id as u32).to_be_bytes(), id as u16).into(),
    }
}

fn body_of(id: MessageId, len: usize) -> &'static [u8] {
    let offset = id.0 as usize % BODY_OFFSETS;
    NOISE.get(offset..offset + len).unwrap_or_default()
}
