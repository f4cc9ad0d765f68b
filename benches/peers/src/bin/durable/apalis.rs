//! apalis, with its jobs in one PostgreSQL server.

use std::{ops::Range, sync::Arc, time::Duration};

use apalis::prelude::{
    BackendExt, BoxDynError, Data, TaskBuilder, TaskSink, WorkerBuilder, WorkerBuilderExt,
};
use apalis_postgres::{Config, PostgresStorage, queries::push_tasks};
use async_trait::async_trait;
use futures::stream;
use sqlx::PgPool;

use crate::{
    certificates::Certificates,
    job::{Mail, SMALL},
    postgres::Postgres,
    system::{self, Policy},
    tally::Tally,
    workload::WRITERS,
};

/// More would not help: each push sends a `NOTIFY`, and such transactions commit one at a time.
const PUSHING_CONNECTIONS: u32 = 8;
/// One for each of the 64 tasks that push.
const PUSHING_CONNECTIONS_WITHOUT_NOTIFY: u32 = 64;
const WORKING_CONNECTIONS: u32 = 4;
/// `NOTIFY` wakes the worker. It also polls, as it can miss a notification while it fetches.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Database {
    pub(crate) server: Postgres,
    pushing: PgPool,
    working: PgPool,
    has_transactions: bool,
}

impl Database {
    pub(crate) async fn start(tls: Option<&Certificates>) -> anyhow::Result<Self> {
        Self::with_connections(PUSHING_CONNECTIONS, tls).await
    }

    /// Starts one whose worker only polls.
    pub(crate) async fn without_notify(tls: Option<&Certificates>) -> anyhow::Result<Self> {
        let database = Self::with_connections(PUSHING_CONNECTIONS_WITHOUT_NOTIFY, tls).await?;
        sqlx::query("DROP TRIGGER notify_workers ON apalis.jobs")
            .execute(&database.pushing)
            .await?;
        Ok(database)
    }

    /// Starts one that pushes each job in a transaction of the application.
    pub(crate) async fn with_transactions() -> anyhow::Result<Self> {
        Ok(Self { has_transactions: true, ..Self::with_connections(WRITERS as u32, None).await? })
    }

    async fn with_connections(pushing: u32, tls: Option<&Certificates>) -> anyhow::Result<Self> {
        let server = Postgres::start(tls).await?;
        let pushing = server.connect(pushing).await?;
        PostgresStorage::setup(&pushing).await?;
        let working = server.connect(WORKING_CONNECTIONS).await?;
        Ok(Self { server, pushing, working, has_transactions: false })
    }

    fn open(&self, name: &str, policy: Policy) -> Queue {
        Queue {
            worker_name: name.into(),
            config: Config::default(),
            policy,
            pushing: self.pushing.clone(),
            working: self.working.clone(),
            has_transactions: self.has_transactions,
        }
    }
}

#[async_trait]
impl system::System for Database {
    async fn queue(&self, name: &str, policy: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        Ok(Arc::new(self.open(name, policy)))
    }

    async fn stop(self: Box<Self>) -> anyhow::Result<()> {
        self.server.stop().await
    }
}

/// Each queue has the same name in the table, so that the planner's statistics stay valid.
struct Queue {
    worker_name: String,
    config: Config,
    policy: Policy,
    has_transactions: bool,
    pushing: PgPool,
    working: PgPool,
}

impl Queue {
    fn storage(&self) -> PostgresStorage<Mail> {
        PostgresStorage::new(&self.pushing).with_config(self.config.clone())
    }

    async fn push_batch(&self, numbers: Range<u64>) -> anyhow::Result<()> {
        let mut tasks = Vec::new();
        for number in numbers {
            let mut task = TaskBuilder::new(Mail::new(number, SMALL));
            if self.policy == Policy::OneAttempt {
                task = task.max_attempts(1);
            }
            tasks.push(task.build());
        }
        Ok(self.storage().push_all(stream::iter(tasks)).await?)
    }
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        let mail = Mail::new(number, size);
        if !self.has_transactions {
            return Ok(self.storage().push(mail).await?);
        }

        let task = TaskBuilder::new(serde_json::to_vec(&mail)?).build();
        let queue = self.config.queue.to_string();
        let mut transaction = self.pushing.begin().await?;
        push_tasks(&mut *transaction, &queue, vec![task]).await?;
        Ok(transaction.commit().await?)
    }

    async fn push_all(&self, jobs: u64) -> anyhow::Result<()> {
        system::push_in_batches(jobs, |numbers| self.push_batch(numbers)).await
    }

    async fn len(&self) -> anyhow::Result<u64> {
        let query = "SELECT count(*) FROM apalis.jobs WHERE job_type = $1 AND status <> 'Done'";
        let query = sqlx::query_scalar(query).bind(self.config.queue.to_string());
        let count: i64 = query.fetch_one(&self.pushing).await?;
        Ok(count.try_into()?)
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        // Autovacuum would have analysed a backlog that had grown more slowly.
        if self.len().await? > 1 {
            sqlx::query("ANALYZE apalis.jobs").execute(&self.working).await?;
        }
        let backend = PostgresStorage::<Mail>::new(&self.working)
            .with_config(self.config.clone().batch_size(slots.into()))
            .with_pubsub()
            .poll_with_interval(POLL_INTERVAL);
        let worker = WorkerBuilder::new(self.worker_name.as_str())
            .backend(backend)
            .concurrency(slots.into())
            .data(tally.clone())
            .build(handle);
        system::run_until_empty(async { Ok(worker.run().await?) }, self, &tally).await
    }

    async fn clear(&self) -> anyhow::Result<()> {
        sqlx::query("TRUNCATE apalis.jobs").execute(&self.pushing).await?;
        Ok(())
    }
}

async fn handle(mail: Mail, tally: Data<Tally>) -> Result<(), BoxDynError> {
    tally.record(mail.number);
    Ok(())
}
