//! The clients of streams, with callers that read promptly, slowly, in part or not at all.

use std::time::Duration;

use dchan::{CallError, Headers, ItemStream, Pick, StreamClient};
use tokio::time::{sleep, timeout};

use super::{BURST_LEN, Request, record};
use crate::{
    history::{Event, Reader, Service, StreamEvent, StreamOptions},
    program::{
        App,
        message::{Message, New, Old},
    },
    random::{chance, pick},
};

/// The default size of a caller's buffer, in bytes.
const DEFAULT_BUFFER: usize = 256 << 10;
/// The default number of retries of an idempotent stream.
const DEFAULT_RETRIES: u8 = 2;
/// The longest time for which a caller reads nothing, in milliseconds.
const LONGEST_PAUSE: u64 = 5000;

/// The caller of one stream.
struct Caller {
    app: App,
    stream: u64,
    options: StreamOptions,
}

pub(super) fn start(app: &App) {
    let own = app.clone();
    app.repeat("a client of streams".into(), 2000, move || {
        let app = own.clone();
        async move {
            if app.is_old() {
                rough_session::<Old>(app).await
            } else {
                rough_session::<New>(app).await
            }
        }
    });

    let own = app.clone();
    app.process.spawn_work("a balanced client of streams".into(), async move {
        smooth_session(own).await;
    });
}

async fn rough_session<T: Message>(app: App) -> Option<()> {
    let mut open = app.node.stream_client::<Request, T>(Service::Rough.name());
    if chance(0.4) {
        open = open.pick(Pick::LeastBusy);
    }
    let client = app.expect("opening a client of streams", open.await)?;
    let client_since = app.world.history.now();

    // The streams outlive their client.
    for _ in 0..fastrand::u8(1..8) {
        let len = pick(&[0, 1, 3, 10, 10, 30, BURST_LEN]);
        let position = pick(&[0, fastrand::usize(..=len)]);
        let item_within = pick(&[None, Some(300), Some(300), Some(2000), Some(8000)]);
        let options = StreamOptions {
            service: Service::Rough,
            client_since,
            is_old: T::IS_OLD,
            len,
            within: Duration::from_millis(pick(&[100, 1000, 4000])),
            item_within: item_within.map(|millis| app.plan().scaled(millis)),
            buffer: pick(&[1, 500, 8000, DEFAULT_BUFFER]),
            retries: pick(&[0, 0, 1, DEFAULT_RETRIES]),
            reader: draw_reader(position),
        };
        Caller::spawn(&app, &client, options);

        if chance(0.6) && !app.pause(600).await {
            break;
        }
    }
    Some(())
}

fn draw_reader(position: usize) -> Reader {
    match fastrand::u8(..10) {
        0..3 => Reader::Prompt,
        3 => Reader::Impatient,
        4 => Reader::Slow,
        5..7 => Reader::Pausing(position),
        7..9 => Reader::Leaving(position),
        _ => Reader::Hasty,
    }
}

async fn smooth_session(app: App) -> Option<()> {
    let open = app.node.stream_client::<Request, New>(Service::Smooth.name());
    let client = app.expect("opening a client of streams", open.pick(Pick::LeastBusy).await)?;
    let client_since = app.world.history.now();

    while app.pause(3000).await {
        let options = StreamOptions {
            service: Service::Smooth,
            client_since,
            is_old: false,
            len: pick(&[0, 3, 10]),
            within: Duration::from_secs(4),
            item_within: None,
            buffer: DEFAULT_BUFFER,
            retries: pick(&[0, DEFAULT_RETRIES]),
            reader: Reader::Prompt,
        };
        Caller::spawn(&app, &client, options);
    }
    Some(())
}

impl Caller {
    fn spawn<T: Message>(app: &App, client: &StreamClient<Request, T>, options: StreamOptions) {
        let stream = app.world.history.next_number();
        let caller = Self { app: app.clone(), stream, options };
        let client = client.clone();

        app.process.spawn_work(format!("the stream {stream}"), async move {
            let patience = match options.reader {
                Reader::Hasty => caller.app.plan().up_to(pick(&[5, 100])),
                _ => Duration::MAX,
            };
            if timeout(patience, caller.call(client)).await.is_err() {
                record(&caller.app, StreamEvent::Left(stream));
            }
        });
    }

    async fn call<T: Message>(&self, client: StreamClient<Request, T>) {
        let StreamOptions { len, within, item_within, buffer, retries, .. } = self.options;
        let item_bytes = pick(&[0, 0, 300, 3000]);
        let may_stall = item_within.is_some();
        let request = Request { stream: self.stream, len, item_bytes, may_stall };

        let since = self.app.world.history.now();
        record(&self.app, StreamEvent::Calling(self.stream, self.options));

        let mut call = client.call(request).within(within);
        drop(client);
        if let Some(time) = item_within {
            call = call.item_within(time);
        }
        if buffer != DEFAULT_BUFFER {
            call = call.buffer(buffer);
        }
        call = match retries {
            0 => call,
            DEFAULT_RETRIES => call.idempotent(),
            _ => call.idempotent().retries(retries.into()),
        };

        match call.await {
            Ok(items) => self.read(items).await,
            Err(error) => record(&self.app, StreamEvent::Over(self.stream, since, Err(error))),
        }
    }

    async fn read<T: Message>(&self, mut items: ItemStream<T>) {
        for count in 0.. {
            if let Some(longest) = self.draw_pause(count) {
                sleep(self.app.plan().up_to(longest)).await;
            }
            if self.options.reader == Reader::Leaving(count) {
                return record(&self.app, StreamEvent::Left(self.stream));
            }

            let since = self.app.world.history.now();
            let end = match self.next(&mut items).await {
                Ok(Some(item)) => {
                    let content = item.content(&Headers::default());
                    record(&self.app, StreamEvent::Got(self.stream, content));
                    continue;
                }
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            record(&self.app, StreamEvent::Over(self.stream, since, end.clone()));

            let again = items.recv().await.map(|item| item.is_some());
            if again != end.map(|()| false) {
                let text = format!("the stream {} gives {again:?} after its end", self.stream);
                self.app.record(Event::Unexpected(text));
            }
            return;
        }
    }

    /// Returns the longest pause of a caller that has this number of items, in milliseconds.
    fn draw_pause(&self, count: usize) -> Option<u64> {
        match self.options.reader {
            Reader::Slow if self.options.len == BURST_LEN => Some(50),
            Reader::Slow => Some(200),
            Reader::Pausing(position) if position == count => Some(LONGEST_PAUSE),
            Reader::Leaving(position) if position == count => chance(0.5).then_some(LONGEST_PAUSE),
            _ => None,
        }
    }

    async fn next<T: Message>(&self, items: &mut ItemStream<T>) -> Result<Option<T>, CallError> {
        if self.options.reader == Reader::Impatient {
            for _ in 0..5 {
                if let Ok(next) = timeout(self.app.plan().up_to(100), items.recv()).await {
                    return next;
                }
            }
        }
        items.recv().await
    }
}
