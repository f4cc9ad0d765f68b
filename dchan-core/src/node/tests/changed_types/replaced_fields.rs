//! A field is replaced by another one of its kind, or is renamed. postcard writes the same bytes in both cases.

use super::*;
use crate::{
    StoredMessage,
    node::tests::lending::{job, lender, send},
};

#[derive(Serialize)]
#[serde(rename = "User")]
struct Subscriber {
    id: u32,
    newsletter: bool,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename = "User")]
struct Replaced {
    id: u32,
    #[serde(default)]
    is_admin: bool,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename = "User")]
struct Renamed {
    id: u32,
    #[serde(alias = "newsletter")]
    wants_mail: bool,
}

const SUBSCRIBER: Subscriber = Subscriber { id: 7, newsletter: true };

/// Checks what becomes of `SUBSCRIBER` as a stored value, a message, an answer and the job of a queue. Each is sent
/// several times, because a receiver remembers what it has found out.
async fn always_arrives_as<T>(expected: &T)
where
    T: Debug + PartialEq + DeserializeOwned + Send + 'static,
{
    let stored = StoredMessage::new(&SUBSCRIBER).unwrap();
    assert_eq!(stored.read::<T>().as_ref(), Ok(expected));

    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        let name = format!("from {}", from.id());
        let mut receiver = b.receiver::<T>(&name).await.unwrap();
        let sender = from.sender(&name).await.unwrap();
        let _server = from.serve(&name, |(): ()| async { SUBSCRIBER }).await.unwrap();
        let client: Client<(), T> = b.client(&name).await.unwrap();
        let queue_name = format!("jobs {name}");
        let mut worker = b.worker::<T>(&queue_name).await.unwrap();
        let queue = lender(from, &queue_name);

        for id in 0..3 {
            soon("send", sender.send(SUBSCRIBER)).await.unwrap();
            assert_eq!(soon("recv", receiver.recv()).await.unwrap().as_ref(), Some(expected));
            assert_eq!(soon("a call", client.call(())).await.as_ref(), Ok(expected));

            assert!(soon("room", queue.has_room()).await);
            send(&queue, job(id, &SUBSCRIBER));
            let got = soon("a job", worker.recv()).await.unwrap().unwrap();
            assert_eq!(&*got, expected);
            got.done();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_field_does_not_get_the_value_of_the_one_that_it_replaces() {
    always_arrives_as(&Replaced { id: 7, is_admin: false }).await;
}

#[tokio::test(start_paused = true)]
async fn a_renamed_field_with_an_alias_keeps_its_value() {
    always_arrives_as(&Renamed { id: 7, wants_mail: true }).await;
}
