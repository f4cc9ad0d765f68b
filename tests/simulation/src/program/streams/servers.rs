//! The servers of streams. Each handler draws its own pace and mishap, so a retry can succeed.

use std::{future::pending, panic::resume_unwind};

use dchan::{Items, Server};
use tokio::{
    sync::oneshot,
    time::{sleep, sleep_until},
};

use super::{BURST_LEN, Request, record};
use crate::{
    history::{Content, HandlerEnd, Service, StreamEvent, StreamServerOptions},
    program::{
        App,
        message::{Message, New},
    },
    random::{chance, pick},
};

/// What a handler does in place of an item, or of its return.
#[derive(Clone, Copy)]
enum Mishap {
    Fail,
    Panic,
    Stall,
    SendTooMuch,
}

/// One run of a handler. It records its end, even if the library drops it.
struct Handler {
    app: App,
    number: u64,
    service: Service,
    end: HandlerEnd,
    /// The run of the simulation does not end before this is dropped.
    _running: oneshot::Sender<()>,
}

pub(super) fn start(app: &App) {
    let own = app.clone();
    app.repeat("a server of streams".into(), 3000, move || serve_a_while(own.clone()));

    for (service, share) in [(Service::Rough, 0.4), (Service::Smooth, 0.7)] {
        if chance(share) {
            let own = app.clone();
            app.process.spawn(async move {
                let _open = serve(&own, service).await;
                pending().await
            });
        }
    }
}

async fn serve_a_while(app: App) -> Option<()> {
    let (number, server) = serve(&app, Service::Rough).await?;
    sleep_until(app.deadline(8000)).await;

    record(&app, StreamEvent::Closing(number));
    if chance(0.5) {
        server.close().await;
    }
    Some(())
}

async fn serve(app: &App, service: Service) -> Option<(u64, Server)> {
    let (slots, unread_millis) = match service {
        Service::Rough => (pick(&[1, 2, 4, 256]), pick(&[1000, 6000, 60_000])),
        Service::Smooth => (256, 60_000),
    };
    let unread_within = app.plan().scaled(unread_millis);
    let server = app.world.history.next_number();
    let options = StreamServerOptions { service, slots, unread_within };
    record(app, StreamEvent::Opening(server, options));

    let own = app.clone();
    let handle = move |request: Request, items: Items<New>| {
        Handler::begin(own.clone(), service, server, request.stream).run(request, items)
    };
    let mut open = app.node.serve_stream(service.name(), handle);
    if chance(0.2) {
        open = open.ordered();
    }

    let opened = open.at_once(slots).unread_within(unread_within).await;
    if opened.is_err() {
        record(app, StreamEvent::Closing(server));
    }
    Some((server, app.expect("opening a server of streams", opened)?))
}

impl Handler {
    fn begin(app: App, service: Service, server: u64, stream: u64) -> Self {
        let number = app.world.history.next_number();
        let is_retry = !app.world.begun_streams.lock().insert(stream);
        record(&app, StreamEvent::Began { handler: number, stream, server, is_retry });

        let (running, dropped) = oneshot::channel();
        let what = format!("the handler {number} of the stream {stream}");
        app.process.spawn_work(what, async move { _ = dropped.await });

        Self { app, number, service, end: HandlerEnd::Dropped, _running: running }
    }

    async fn run(mut self, request: Request, items: Items<New>) -> Result<(), u64> {
        let mishap = self.draw_mishap(request);
        let gap = match self.service {
            Service::Rough if request.len == BURST_LEN => 0,
            Service::Rough => pick(&[0, 0, 20, 200]),
            Service::Smooth => pick(&[0, 500, 1000]),
        };

        for position in 0..=request.len {
            if gap > 0 {
                sleep(self.app.plan().up_to(gap)).await;
            }

            let content = match mishap.filter(|(at, _)| *at == position) {
                Some((_, Mishap::Fail)) => return self.fail(),
                Some((_, Mishap::Panic)) => {
                    self.end = HandlerEnd::Panicked;
                    // Unlike `panic!`, this does not call the hook that fails the run.
                    resume_unwind(Box::new("a mishap"));
                }
                Some((_, Mishap::Stall)) => pending().await,
                Some((_, Mishap::SendTooMuch)) => {
                    Content { len: self.app.plan().max_message + 1000, ..self.draw_item(request) }
                }
                None if position == request.len => break,
                None => self.draw_item(request),
            };

            record(&self.app, StreamEvent::Sending(self.number, content));
            let sent = items.send(New::new(content)).await;
            let is_refused = sent.is_err();
            record(&self.app, StreamEvent::Sent(self.number, sent));

            // The stream has failed, whatever the handler makes of that.
            if is_refused {
                match fastrand::u8(..4) {
                    0 => return self.fail(),
                    1 => pending().await,
                    2 => break,
                    _ => {}
                }
            }
        }

        self.end = HandlerEnd::ReturnedOk;
        Ok(())
    }

    /// Draws a mishap, and the number of items before it.
    fn draw_mishap(&self, request: Request) -> Option<(usize, Mishap)> {
        if self.service == Service::Smooth || chance(0.65) {
            return None;
        }

        let position = pick(&[0, fastrand::usize(..=request.len), request.len]);
        let mishap = if request.may_stall && chance(0.5) {
            Mishap::Stall
        } else {
            pick(&[Mishap::Fail, Mishap::Fail, Mishap::Panic, Mishap::Panic, Mishap::SendTooMuch])
        };
        Some((position, mishap))
    }

    fn draw_item(&self, request: Request) -> Content {
        let mut content = self.app.draw_any_content::<New>();
        content.has_header = false;
        content.len = match self.service {
            Service::Rough => content.len.max(request.item_bytes),
            Service::Smooth => request.item_bytes,
        };
        content
    }

    fn fail(&mut self) -> Result<(), u64> {
        self.end = HandlerEnd::ReturnedErr;
        Err(self.number)
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        record(&self.app, StreamEvent::Finished(self.number, self.end));
    }
}
