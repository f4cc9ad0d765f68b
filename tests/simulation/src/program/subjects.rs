//! Publishers and subscriptions of subjects. Each process keeps one name open, and opens and closes another.

use dchan::{
    RecvError, Subjects, TryRecvError,
    subjects::{Message, Subscription},
};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::App;
use crate::{
    history::{Event, SubjectEvent, SubscriptionOptions},
    plan::{
        Clock,
        subjects::{CHANGING, PATTERNS, STEADY, SUBJECTS},
    },
    random::{chance, pick},
};

/// The number of a message, and some content.
type Numbered = (u64, String);

/// An open name.
struct Session {
    app: App,
    name: &'static str,
    subjects: Subjects<Numbered>,
    /// When the session closes the name. It stays open if that is the end of the active time.
    end: Instant,
}

pub(super) fn start(app: &App) {
    if !app.plan().has_subjects {
        return;
    }

    let own = app.clone();
    app.repeat("steady subjects".into(), 500, move || run_session(own.clone(), STEADY));
    let own = app.clone();
    app.repeat("changing subjects".into(), 1500, move || run_session(own.clone(), CHANGING));

    // A publisher that the last fault has killed counts as lost only after `times.lane`.
    if app.plan().clock == Clock::Virtual {
        let all_reported = app.world.calm_at() + 2 * app.plan().lane();
        app.process.spawn_work("the last gaps".into(), sleep_until(all_reported));
    }
}

async fn run_session(app: App, name: &'static str) -> Option<()> {
    let only_publishes = chance(0.25);
    let opening = app.node.subjects(name);
    let opened = if only_publishes {
        opening.publish_only().await
    } else {
        opening.await
    };
    let subjects = app.expect("opening subjects", opened)?;

    let end = if name == STEADY {
        app.world.calm_at()
    } else {
        app.deadline(pick(&[10, 4000]))
    };
    let session = Session { app, name, subjects, end };

    if !only_publishes {
        session.subscribe(end)?;
    }
    loop {
        for _ in 0..pick(&[1, 1, 3, 20]) {
            session.publish().await?;
        }
        if !only_publishes && chance(0.2) {
            session.subscribe(session.app.deadline(pick(&[2000, 30_000])).min(end))?;
        }

        sleep_until(session.app.deadline(pick(&[50, 600])).min(end)).await;
        if Instant::now() >= session.end {
            return Some(());
        }
    }
}

impl Session {
    async fn publish(&self) -> Option<()> {
        let number = self.app.world.history.next_number();
        let subject = pick(&SUBJECTS);
        let content = "x".repeat(pick(&[0, 0, 100, 1000]));

        record(&self.app, SubjectEvent::Publishing(number, self.name, subject));
        let published = self.subjects.publish(subject, (number, content)).await;
        self.app.expect("publishing", published)?;
        record(&self.app, SubjectEvent::Published(number));
        Some(())
    }

    /// Subscribes, and starts a task that reads until `end`.
    fn subscribe(&self, end: Instant) -> Option<()> {
        let (pattern, _) = pick(&PATTERNS);
        let options = SubscriptionOptions { name: self.name, pattern, may_overflow: chance(0.15) };
        let mut subscription = self.app.expect("subscribing", self.subjects.subscribe(pattern))?;
        if options.may_overflow {
            subscription = subscription.capacity(3);
        }

        let number = self.app.world.history.next_number();
        record(&self.app, SubjectEvent::Subscribed(number, options));
        let reader = Reader { app: self.app.clone(), number, options, subscription };
        self.app.process.spawn(async move {
            reader.run(end).await;
        });
        Some(())
    }
}

struct Reader {
    app: App,
    number: u64,
    options: SubscriptionOptions,
    subscription: Subscription<Numbered>,
}

impl Reader {
    /// Reads until `end`, or for ever if that is the end of the active time.
    async fn run(mut self, end: Instant) -> Option<()> {
        while let Ok(next) = timeout_at(end, self.subscription.recv()).await {
            self.on_next(next)?;
            if self.options.may_overflow {
                sleep(self.app.plan().up_to(200)).await;
            }
        }

        while end >= self.app.world.calm_at() {
            let next = self.subscription.recv().await;
            self.on_next(next)?;
        }

        loop {
            match self.subscription.try_recv() {
                Ok(message) => self.on_next(Ok(message))?,
                Err(TryRecvError::Recv(error)) => self.on_next(Err(error))?,
                Err(_) => break,
            }
        }
        record(&self.app, SubjectEvent::Unsubscribed(self.number));
        Some(())
    }

    /// Returns `None` if the subscription has ended.
    fn on_next(&self, next: Result<Message<Numbered>, RecvError>) -> Option<()> {
        let event = match next {
            Err(RecvError::Gap) => SubjectEvent::Gap(self.number),
            next => {
                let message = self.app.expect("receiving a subject", next)?;
                let (number, _) = message.value();
                SubjectEvent::Got(self.number, *number, message.subject().into())
            }
        };
        record(&self.app, event);
        Some(())
    }
}

fn record(app: &App, event: SubjectEvent) {
    app.record(Event::Subject(event));
}
