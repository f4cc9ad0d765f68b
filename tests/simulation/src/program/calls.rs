//! Clients and servers of a service that echoes its requests as `Ok` or as `Err`, with timeouts, retries, hedging and scatter-gather.

use std::{future::pending, panic::resume_unwind, time::Duration};

use dchan::{CallContext, Client, Headers, Pick, Server};
use futures::StreamExt;
use tokio::time::{sleep, sleep_until, timeout};

use super::{
    App,
    message::{Message, New, Old},
};
use crate::{
    history::{
        Attempt, CallMode, Content, End, EndId, Event, Kind, MessageId, Offer, Outcome, Quorum,
    },
    plan::Feature,
    random::{chance, pick},
};

const SERVICE: &str = "echo";

type Echo<T> = Result<T, T>;

/// Records the end of a handler, even if it is cancelled.
struct Handling {
    app: App,
    server: EndId,
    request: MessageId,
    outcome: Outcome,
}

pub(super) fn start(app: &App) {
    if !app.plan().has(Feature::Calls) {
        return;
    }
    let own = app.clone();
    app.repeat("a server".into(), 3000, move || serve_a_while(own.clone()));
    if chance(0.3) {
        let app = app.clone();
        app.process.clone().spawn(async move {
            let _open = serve::<New>(&app).await;
            pending().await
        });
    }
    let own = app.clone();
    app.repeat("a client".into(), 4000, move || {
        let app = own.clone();
        async move {
            if app.is_old() {
                session::<Old>(app).await
            } else {
                session::<New>(app).await
            }
        }
    });
}

async fn serve_a_while(app: App) -> Option<()> {
    let (id, server) = match app.is_old() {
        true => app.while_active(serve::<Old>(&app)).await??,
        false => app.while_active(serve::<New>(&app)).await??,
    };
    sleep_until(app.deadline(8000)).await;
    app.record(Event::Closing(id));
    if chance(0.5) {
        server.close().await;
    }
    Some(())
}

async fn serve<T: Message>(app: &App) -> Option<(EndId, Server)> {
    let (own, slots) = (app.clone(), pick(&[1, 2, 256]));
    // A handler may run before the server's future has completed.
    let id = app.opened(SERVICE, End::Server { slots, is_old: T::IS_OLD });
    let mut open = app.node.serve(SERVICE, move |request: T| handle(own.clone(), id, request));
    // The calls to all must begin in order without this option too.
    if chance(0.3) {
        open = open.ordered();
    }
    Some((id, app.expect("opening a server", open.at_once(slots).await)?))
}

async fn handle<T: Message>(app: App, server: EndId, request: T) -> Echo<T> {
    let content = request.content(&Headers::default());
    let from = CallContext::current().expect("a handler has a context").from();
    app.record(Event::Began(server, content, Attempt { from, number: 1, job: None }));
    let time = app.plan().up_to(pick(&[0, 0, 50, 1500]));
    let mut handling = Handling { app, server, request: content.id, outcome: Outcome::Cancelled };
    if !time.is_zero() {
        sleep(time).await;
    }
    if content.kind == Kind::Poison {
        handling.end_with(Outcome::Refused);
        // Unlike `panic!`, this does not call the hook that fails the run.
        resume_unwind(Box::new("poison"));
    }
    handling.end_with(Outcome::Done);
    if chance(0.3) { Err(request) } else { Ok(request) }
}

async fn session<T: Message>(app: App) -> Option<()> {
    let mut open = app.node.client::<T, Echo<T>>(SERVICE);
    if app.plan().has_streams && chance(0.4) {
        open = open.pick(Pick::LeastBusy);
    }
    let client = app.expect("opening a client", open.await)?;
    let id = app.opened(SERVICE, End::Client);
    for _ in 0..fastrand::u8(1..16) {
        let mut content = Content { has_header: false, ..app.draw_any_content::<T>() };
        if chance(0.03) {
            content.kind = Kind::Poison;
        }
        let calling = call(app.clone(), id, client.clone(), content);
        app.process.spawn_work(format!("the call {:?}", content.id), calling);
        if chance(0.6) && !app.pause(400).await {
            break;
        }
    }
    Some(())
}

async fn call<T: Message>(app: App, end: EndId, client: Client<T, Echo<T>>, content: Content) {
    use CallMode::{All, Hedged, Idempotent, Majority, Once, Read, ToCompletion};
    let mode = if app.plan().has_streams && chance(0.15) {
        Read
    } else {
        pick(&[Once, Once, ToCompletion, Idempotent, Hedged, All, Majority])
    };
    let within = Duration::from_millis(pick(&[100, 1000, 4000]));
    app.record(Event::Offered(end, content, Offer::Call { within, mode }));
    let on_answer = |answer: Result<Echo<T>, _>| {
        let answer = answer.map(|(Ok(echo) | Err(echo))| echo.content(&Headers::default()));
        app.record(Event::Answered(content.id, answer));
    };
    let one = || client.call(T::new(content)).within(within);
    let call = match mode {
        Once => one(),
        ToCompletion => one().to_completion(),
        Idempotent => one().idempotent(),
        Hedged => one().hedge_after(Duration::from_millis(40)),
        All => {
            let mut answers = client.call_all(T::new(content)).within(within);
            while let Some((_, answer)) = answers.next().await {
                on_answer(answer);
            }
            return;
        }
        Majority | Read => {
            let mut asked = client.call_all(T::new(content)).within(within);
            if mode == Read {
                asked = asked.cancel_rest();
            }

            let counts_errors = chance(0.2);
            if counts_errors {
                asked = asked.counting(Result::is_err);
            }

            // With fewer or far more than the known servers, the request would not be sent.
            let known = asked.servers();
            let out_of = known + usize::from(known != 1 && chance(0.3));
            let result = asked.out_of(out_of).majority().await;

            let is_reached = result.is_ok();
            let answers = result.unwrap_or_else(|error| error.answers);
            let successes = answers.iter().filter(|(_, echo)| echo.is_ok()).count();
            let errors = answers.len() - successes;
            let quorum = Quorum { out_of, counts_errors, successes, errors, is_reached };
            app.record(Event::Gathered(content.id, quorum));

            for (_, answer) in answers {
                on_answer(Ok(answer));
            }
            return;
        }
    };
    // Some calls are dropped before they end.
    let patience = if chance(0.1) {
        app.plan().up_to(100)
    } else {
        Duration::MAX
    };
    if let Ok(answer) = timeout(patience, call).await {
        on_answer(answer);
    }
}

impl Handling {
    fn end_with(&mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Handling {
    fn drop(&mut self) {
        self.app.record(Event::Settled(self.server, self.request, self.outcome));
    }
}
