//! More types on one channel than a lane describes once, of which some fit the receiver's type and some do not.

use dchan::ReceiptError;
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::App;
use crate::{
    history::{Conversion, Event, MessageId},
    plan::{Clock, Feature},
};

const CHANNEL: &str = "transfers";
const JSON_CHANNEL: &str = "json";
const JSON: &str = r#"{"a": [1.10]}"#;

/// The receiver's type. Every sender sets `from` to 1, `to` to 2 and `small` to 3.
#[derive(Deserialize)]
struct Transfer {
    id: u64,
    to: u64,
    from: u64,
    #[serde(rename = "list")]
    _list: Vec<u64>,
    #[serde(default)]
    small: i8,
    #[serde(rename = "status")]
    _status: Status,
}

#[derive(Serialize, Deserialize)]
enum Status {
    Paid,
}

/// `Declined` has the index that `Paid` has in [`Status`].
#[derive(Serialize)]
enum LaterStatus {
    Declined,
    Paid,
}

/// Each `N` makes another type. Without its schema, `from` and `to` would be swapped.
#[derive(Serialize)]
struct Reordered<const N: usize, List = Vec<u64>, Small = i8> {
    id: u64,
    from: u64,
    to: u64,
    list: List,
    small: Small,
    status: Status,
}

#[derive(Serialize)]
struct Flattened {
    #[serde(flatten)]
    fields: Reordered<0>,
}

#[derive(Serialize)]
struct Renamed {
    id: u64,
    to: u64,
    from: u64,
    list: Vec<u64>,
    tiny: i8,
    status: Status,
}

/// Differs from [`Transfer`] only in its enum, so that plain postcard decodes it without an error.
#[derive(Serialize)]
struct Extended {
    id: u64,
    to: u64,
    from: u64,
    list: Vec<u64>,
    small: i8,
    status: LaterStatus,
}

#[derive(Serialize)]
struct Stranger {
    a: u64,
    b: u64,
    c: u64,
    d: Vec<u64>,
    e: i8,
    f: Status,
}

pub(super) fn start(app: &App) {
    if !app.plan().has(Feature::ManyTypes) {
        return;
    }
    if app.process.id.machine == 1 {
        app.process.spawn(receive(app.clone()));
        app.process.spawn(receive_json(app.clone()));
    }
    let own = app.clone();
    app.repeat("a sender of many types".into(), 20_000, move || send_all(own.clone()));
}

async fn receive(app: App) {
    let opened = app.node.receiver::<Transfer>(CHANNEL).skip_unreadable().await;
    let Some(mut transfers) = app.expect("opening a receiver", opened) else {
        return;
    };
    while let Some(Some(Transfer { id, to, from, small, .. })) =
        app.expect("recv", transfers.recv().await)
    {
        app.record(Event::Converted(MessageId(id), (from, to, small)));
    }
}

async fn receive_json(app: App) {
    let opened = app.node.receiver::<Box<RawValue>>(JSON_CHANNEL).await;
    let Some(mut texts) = app.expect("opening a receiver", opened) else {
        return;
    };
    while let Some(Some(json)) = app.expect("recv", texts.recv().await) {
        if json.get() != JSON {
            app.record(Event::Unexpected(format!("a `RawValue` has arrived as {json}")));
        }
    }
}

async fn send_all(app: App) -> Option<()> {
    fn reordered<const N: usize>(id: u64) -> Reordered<N> {
        Reordered { id, from: 1, to: 2, list: vec![7], small: 3, status: Status::Paid }
    }
    fn extended(id: u64, status: LaterStatus) -> Extended {
        Extended { id, to: 2, from: 1, list: vec![7], small: 3, status }
    }
    let mut sends = vec![
        send(&app, Conversion::Reordered, reordered::<0>),
        send(&app, Conversion::Reordered, reordered::<1>),
        send(&app, Conversion::Reordered, reordered::<2>),
        send(&app, Conversion::Reordered, reordered::<3>),
        send(&app, Conversion::Reordered, reordered::<4>),
        send(&app, Conversion::Reordered, reordered::<5>),
        send(&app, Conversion::Flattened, |id| Flattened { fields: reordered(id) }),
        send(&app, Conversion::Renamed, |id| Renamed {
            id,
            to: 2,
            from: 1,
            list: vec![7],
            tiny: 3,
            status: Status::Paid,
        }),
        send(&app, Conversion::MovedVariant, |id| extended(id, LaterStatus::Paid)),
        send(&app, Conversion::UnknownVariant, |id| extended(id, LaterStatus::Declined)),
        send(&app, Conversion::NoCommonField, |a| Stranger {
            a,
            b: 2,
            c: 1,
            d: vec![7],
            e: 3,
            f: Status::Paid,
        }),
        send(&app, Conversion::TextForList, |id| Reordered::<0, _> {
            id,
            from: 1,
            to: 2,
            list: "1,2",
            small: 3,
            status: Status::Paid,
        }),
        send(&app, Conversion::NumberTooLarge, |id| Reordered::<0, _, u8> {
            id,
            from: 1,
            to: 2,
            list: vec![7u64],
            small: 200,
            status: Status::Paid,
        }),
    ];
    fastrand::shuffle(&mut sends);
    join_all(sends).await;
    let sender = app.expect("opening a sender", app.node.sender(JSON_CHANNEL).await)?;
    app.expect("send", sender.send(RawValue::from_string(JSON.into()).ok()?).await)
}

fn send<T: Serialize + Send + 'static>(
    app: &App,
    conversion: Conversion,
    make: fn(u64) -> T,
) -> BoxFuture<'_, Option<()>> {
    Box::pin(async move {
        // A message that does not fit waits `times.lane` for another receiver, unless it has a key. In real time, that is
        // longer than the run.
        let mut open = app.node.sender::<T>(CHANNEL);
        if app.plan().clock == Clock::Real {
            open = open.keyed(|_| 0);
        }
        let sender = app.expect("opening a sender", open.await)?;

        let id = app.next_id();
        app.record(Event::Converting(id, conversion));
        let sent = sender.send_tracked(make(id.0)).await;
        if app.expect("send", sent)?.taken().await == Err(ReceiptError::Undecodable) {
            app.record(Event::ConversionRefused(id));
        }
        Some(())
    })
}
