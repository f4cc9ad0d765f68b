//! The task that reads one subscription.

use dchan::{
    RecvError, TryRecvError,
    subjects::{Message, Subscription},
};
use tokio::time::{Instant, sleep, timeout_at};

use super::{App, Numbered, record};
use crate::history::{SubjectEvent, SubscriptionOptions};

pub(super) struct Reader {
    app: App,
    number: u64,
    may_overflow: bool,
    subscription: Subscription<Numbered>,
}

impl Reader {
    /// Records a new subscription, and starts a task that reads it until `end`.
    pub(super) fn start(
        app: &App,
        mut subscription: Subscription<Numbered>,
        options: SubscriptionOptions,
        end: Instant,
    ) {
        let may_overflow = options.may_overflow;
        if may_overflow {
            subscription = subscription.capacity(3);
        }

        let number = app.world.history.next_number();
        record(app, SubjectEvent::Subscribed(number, options));
        let reader = Self { app: app.clone(), number, may_overflow, subscription };
        app.process.spawn(async move {
            reader.run(end).await;
        });
    }

    /// Reads until `end`, or for ever if that is the end of the active time.
    async fn run(mut self, end: Instant) -> Option<()> {
        while let Ok(next) = timeout_at(end, self.subscription.recv()).await {
            self.on_next(next)?;
            if self.may_overflow {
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
