//! The limits of a channel with the default settings, as the manual lists them.

use serde_bytes::ByteBuf;
use tokio::time::timeout;

use super::{jobs::soon, *};
use crate::SendError;

#[tokio::test(start_paused = true)]
async fn a_name_has_1_to_255_bytes_and_no_wildcard() {
    let (_network, a, b) = two().await;
    for name in ["", "a*", "a>", &"ü".repeat(128)] {
        assert!(a.sender::<u8>(name).await.is_err(), "{name}");
        assert!(b.receiver::<u8>(name).await.is_err(), "{name}");
    }

    for name in ["n", &"€".repeat(85)] {
        let mut receiver = b.receiver::<u8>(name).await.unwrap();
        soon("room", a.sender::<u8>(name).await.unwrap().send(7)).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await.unwrap(), Some(7));
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_has_up_to_64_mib() {
    // The length takes four bytes.
    const LARGEST: usize = (64 << 20) - 4;
    let (_network, a, b) = two().await;
    for (name, at) in [("far", &b), ("near", &a)] {
        let mut receiver = at.receiver::<ByteBuf>(name).await.unwrap();
        let sender = a.sender::<ByteBuf>(name).await.unwrap();

        let refused = sender.send(vec![0; LARGEST + 1].into()).await;
        assert!(matches!(refused, Err(SendError::TooLarge { .. })), "{name}");
        assert!(sender.send(vec![0; LARGEST].into()).await.is_ok(), "{name}");
        assert_eq!(soon("a message", receiver.recv()).await.unwrap().unwrap().len(), LARGEST);
    }
}

#[tokio::test(start_paused = true)]
async fn a_buffer_holds_65_536_messages_or_4_mib() {
    // The large messages have 64 KiB with their length. A sending node may have one message beyond the buffer.
    for (size, room) in [(0, 65_536), ((64 << 10) - 3, 64)] {
        let (_network, a, b) = two().await;
        for (name, at) in [("far", &b), ("near", &a)] {
            let _receiver = at.receiver::<ByteBuf>(name).await.unwrap();
            let sender = a.sender::<ByteBuf>(name).await.unwrap();

            let filling = async {
                for _ in 0..2 * room {
                    sender.send(vec![0; size].into()).await.unwrap();
                }
            };
            timeout(Duration::from_secs(10), filling).await.unwrap_err();
            let accepted = sender.ledger().accepted;
            assert!((room..=room + 1).contains(&accepted), "{name}: {accepted} of {size} bytes");
        }
    }
}
