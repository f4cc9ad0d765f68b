//! The format of the requests about senders (rule `lane-close-when-done`), and the trait of the node that answers them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Namespace, NodeId, ReceiverId, Version};

/// A request that is answered with yes or no, and is safe to repeat.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SenderRequest {
    /// Asks whether there are senders for the receivers of the requesting node, whose view has this version.
    AnyOpen { channel: Namespace, version: Version },
    /// Says that a sender has finished when the cluster's view had this version. The answer is always yes.
    Finished { receiver: ReceiverId, version: Version },
}

impl SenderRequest {
    /// Distinguishes these requests from those of the membership.
    pub(crate) const PREFIX: &[u8] = b"\xff\xffdchan senders";

    /// Decodes a request. `None` for requests of the membership.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        postcard::from_bytes(body.strip_prefix(Self::PREFIX)?).ok()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut body = Self::PREFIX.to_vec();
        postcard::to_extend(self, &mut body).expect("names and numbers can be encoded");
        body.into()
    }
}

/// The node, which knows its senders and is in a higher layer.
pub(crate) trait SenderHost: Send + Sync {
    fn answer(&self, from: NodeId, request: &SenderRequest) -> bool;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Boot;

    #[test]
    fn no_part_of_a_request_is_a_request() {
        let channel = Namespace::new("n").unwrap();
        let receiver = ReceiverId { boot: Boot(2), counter: 3 };
        let version = Version(7);
        for request in [
            SenderRequest::AnyOpen { channel, version },
            SenderRequest::Finished { receiver, version },
        ] {
            let bytes = request.encode();
            assert_eq!(SenderRequest::decode(&bytes), Some(request));
            for len in 0..bytes.len() {
                assert_eq!(SenderRequest::decode(&bytes[..len]), None);
            }
        }
    }
}
