//! Publishers and subscriptions of subjects. Each process keeps one name open, and opens and closes another.
//!
//! A new subscription often asks another process to publish to it. That request goes around dchan and takes no time, so
//! the publish begins before its process can know of the subscription.

mod interest;
mod reader;

use std::{mem, time::Duration};

use dchan::{Subjects, subjects::Subscription};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use self::{
    interest::{Interest, Wanted, draw_subject},
    reader::Reader,
};
use super::App;
use crate::{
    history::{Ending, Event, SubjectEvent, SubjectFlush, SubscriptionOptions},
    plan::{
        Clock,
        subjects::{CHANGING, STEADY},
    },
    random::{chance, pick},
};

/// How many requests for a publish can wait for one session.
const MAX_REQUESTS: usize = 8;

/// The subject that all subscribers want in a plan with news.
const NEWS: &str = "news";
/// A publisher ends its summaries after 1,024 messages that all want (rule `summary-end`).
const NEWS_IN_A_ROW: usize = 1030;

/// The number of a message, and some content.
type Numbered = (u64, String);

/// An open name.
struct Session {
    app: App,
    name: &'static str,
    subjects: Subjects<Numbered>,
    /// `None` if the session only publishes.
    interest: Option<Interest>,
    /// The messages since the last flush.
    unflushed: Vec<u64>,
    /// When the last flush has returned, or the opening has begun.
    flushed_at: Duration,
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
    let interest = chance(0.75).then(Interest::draw);
    let flushed_at = app.world.history.now();
    let opening = app.node.subjects(name);
    let opened = match interest {
        Some(_) => opening.await,
        None => opening.publish_only().await,
    };
    let subjects = app.expect("opening subjects", opened)?;

    let end = if name == STEADY {
        app.world.calm_at()
    } else {
        app.deadline(pick(&[10, 4000]))
    };
    Session { app, name, subjects, interest, unflushed: Vec::new(), flushed_at, end }
        .run()
        .await
}

impl Session {
    async fn run(mut self) -> Option<()> {
        let (requester, mut requests) = mpsc::channel(MAX_REQUESTS);
        self.app.world.publishers.lock().push((self.name, requester));

        let _idle = self.subscribe_idly()?;
        self.subscribe(self.end)?;
        self.subscribe_to_news()?;
        let mut has_news = self.app.plan().has_news && self.name == STEADY && chance(0.4);

        // The lanes of a quiet session are idle for longer than a publisher keeps its messages.
        let longest_pause = pick(&[600, 600, 600, 5000]);
        loop {
            if has_news && chance(0.1) {
                has_news = false;
                self.publish_news().await?;
            }
            self.publish_burst(draw_subject).await?;
            if chance(0.4) {
                self.subscribe(self.app.deadline(pick(&[30, 2000, 2000, 30_000])).min(self.end))?;
            }

            let next = self.app.deadline(pick(&[50, longest_pause])).min(self.end);
            while Instant::now() < next
                && let Ok(Some(subject)) = timeout_at(next, requests.recv()).await
            {
                self.publish_burst(|| subject.clone()).await?;
            }

            if Instant::now() >= self.end {
                return if chance(0.3) { self.flush().await } else { Some(()) };
            }
        }
    }

    /// Sometimes makes so many subscriptions that publishers get their summary late or never. No message matches them.
    fn subscribe_idly(&self) -> Option<Vec<Subscription<Numbered>>> {
        let count = if self.interest.is_some() && chance(0.1) {
            pick(&[100, 1500])
        } else {
            0
        };
        let subscriptions = (0..count).map(|at| self.subjects.subscribe(&format!("idle.{at}")));
        self.app.expect("subscribing", subscriptions.collect())
    }

    /// Makes a subscription that is read until `end`, unless the session only publishes.
    fn subscribe(&self, end: Instant) -> Option<()> {
        let Some(interest) = self.interest else {
            return Some(());
        };

        let is_inbox = chance(0.2);
        let (subscription, Wanted { pattern, subject }) = if is_inbox {
            let inbox = self.app.expect("opening an inbox", self.subjects.inbox())?;
            let subject = inbox.subject().to_string();
            (inbox, Wanted { pattern: subject.clone(), subject })
        } else {
            let wanted = interest.draw_wanted();
            (self.app.expect("subscribing", self.subjects.subscribe(&wanted.pattern))?, wanted)
        };

        let may_overflow = chance(0.1);
        let options = SubscriptionOptions { name: self.name, pattern, is_inbox, may_overflow };
        Reader::start(&self.app, subscription, options, end);

        for _ in 0..pick(&[0, 1, 1, 2]) {
            self.request_publish(&subject);
        }
        Some(())
    }

    fn subscribe_to_news(&self) -> Option<()> {
        if self.app.plan().has_news && self.interest.is_some() {
            let subscription = self.app.expect("subscribing", self.subjects.subscribe(NEWS))?;
            let options = SubscriptionOptions {
                name: self.name,
                pattern: NEWS.into(),
                is_inbox: false,
                may_overflow: false,
            };
            Reader::start(&self.app, subscription, options, self.end);
        }
        Some(())
    }

    /// Asks a random session of the name to publish at once, unless all have too many requests.
    fn request_publish(&self, subject: &str) {
        let mut publishers = self.app.world.publishers.lock();
        publishers.retain(|(_, requester)| !requester.is_closed());

        let of_name = publishers.iter().filter(|(name, _)| *name == self.name);
        let permits: Vec<_> = of_name.filter_map(|(_, own)| own.try_reserve().ok()).collect();
        if let Some(permit) = fastrand::choice(permits) {
            permit.send(subject.into());
        }
    }

    /// Publishes some messages without a pause, and sometimes flushes.
    async fn publish_burst(&mut self, subject: impl Fn() -> String) -> Option<()> {
        for _ in 0..pick(&[1, 1, 1, 3, 3, 20]) {
            self.publish(subject()).await?;
        }
        if chance(0.1) {
            self.flush().await?;
        }
        Some(())
    }

    /// Publishes the news at a rate that the lanes can take.
    async fn publish_news(&mut self) -> Option<()> {
        for published in 0..NEWS_IN_A_ROW {
            if published.is_multiple_of(20) {
                sleep(self.app.plan().scaled(10)).await;
            }
            self.publish(NEWS.into()).await?;
        }
        Some(())
    }

    async fn publish(&mut self, subject: String) -> Option<()> {
        let number = self.app.world.history.next_number();
        let content = "x".repeat(pick(&[0, 0, 100, 1000]));

        record(&self.app, SubjectEvent::Publishing(number, self.name, subject.clone()));
        let published = self.subjects.publish(&subject, (number, content)).await;
        self.app.expect("publishing", published)?;
        record(&self.app, SubjectEvent::Published(number));
        self.unflushed.push(number);
        Some(())
    }

    /// Flushes. In a plan with exits, the process may then end as a short program does, and this returns `None`.
    async fn flush(&mut self) -> Option<()> {
        let app = &self.app;
        let began = app.world.history.now();
        let is_ok = self.subjects.flush().await.is_ok();
        let messages = mem::take(&mut self.unflushed);
        let since = mem::replace(&mut self.flushed_at, app.world.history.now());
        record(app, SubjectEvent::Flushed(SubjectFlush { since, began, messages, is_ok }));

        // The end of a founder would excuse a loss.
        let is_founder = app.process.id.machine < app.plan().founders;
        if app.plan().has_exits && !is_founder && app.is_active() && chance(0.2) {
            record(app, SubjectEvent::Exiting);
            app.process.end(Ending::Killed);
            return None;
        }
        Some(())
    }
}

fn record(app: &App, event: SubjectEvent) {
    app.record(Event::Subject(event));
}
