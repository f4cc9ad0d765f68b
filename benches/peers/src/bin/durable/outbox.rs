//! The outbox of dchan, with one relay in this process and three founders.

use std::{sync::Arc, time::Duration};

use dchan::{Node, Outbox, QueueChange, ReplicatedQueue};
use sqlx::{AssertSqlSafe, PgPool};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    cluster::{Cluster, Transport},
    dchan::{run_worker, unfinished},
    job::Mail,
    postgres::Postgres,
    system::{self, Policy},
    tally::Tally,
    workload::WRITERS,
};

/// How often the end of a backlog is looked for.
const CHECK_PERIOD: Duration = Duration::from_millis(10);
/// If a backlog takes longer, rows are lost.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct Relayed {
    pub(crate) server: Postgres,
    pool: PgPool,
    cluster: Cluster,
    relaying: Node,
    working: Node,
}

struct Rows {
    name: String,
    pool: PgPool,
    queue: ReplicatedQueue<Mail>,
    working: Node,
    _relay: JoinSet<Result<(), dchan::OutboxError>>,
}

impl Relayed {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let server = Postgres::start(None).await?;
        let pool = server.connect(WRITERS as u32).await?;
        sqlx::raw_sql(AssertSqlSafe(Outbox::schema(Outbox::TABLE)?))
            .execute(&pool)
            .await?;

        let cluster = Cluster::start(Transport::Grpc, None)?;
        let relaying = cluster.join().await?;
        let working = cluster.join().await?;
        Ok(Self { server, pool, cluster, relaying, working })
    }

    /// Returns how long the relay takes for so many rows that wait, and then how long `push_all` takes for their jobs.
    pub(crate) async fn time_backlog(
        &self,
        rows: u64,
        size: usize,
    ) -> anyhow::Result<[Duration; 2]> {
        let queue = self.relaying.jobs::<Mail>("backlog").await?;
        let insert = "INSERT INTO dchan_outbox (queue, job) SELECT 'backlog', $1::jsonb FROM generate_series(1, $2)";
        let mail = Mail::new(0, size);
        let json = serde_json::to_string(&mail)?;
        sqlx::query(insert)
            .bind(json)
            .bind(i64::try_from(rows)?)
            .execute(&self.pool)
            .await?;

        // The database would otherwise write these rows, and later vacuum them, while something else is measured.
        sqlx::raw_sql("CHECKPOINT").execute(&self.pool).await?;

        let start = Instant::now();
        tokio::select! {
            ended = self.relaying.outbox(self.server.url()).run() => anyhow::bail!("the relay has ended: {ended:?}"),
            done = timeout(BACKLOG_TIMEOUT, self.relayed(rows)) => done?,
        }
        let relayed = start.elapsed();
        sqlx::raw_sql("TRUNCATE dchan_outbox").execute(&self.pool).await?;

        // The jobs stay, because discarding them would fill the founders with remembered ids.
        let mails = vec![mail; rows.try_into()?];
        let start = Instant::now();
        queue.push_all(mails).await?;
        let pushed = start.elapsed();

        let stored = unfinished(&queue.counts().await?);
        anyhow::ensure!(stored == 2 * rows, "the queue has {stored} of {} jobs", 2 * rows);
        Ok([relayed, pushed])
    }

    async fn relayed(&self, rows: u64) {
        while !self.relaying.metrics().outboxes.iter().any(|outbox| outbox.relayed >= rows) {
            sleep(CHECK_PERIOD).await;
        }
    }
}

#[async_trait::async_trait]
impl system::System for Relayed {
    async fn queue(&self, name: &str, _: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        let queue = self.relaying.jobs(name).await?;
        let mut relay = JoinSet::new();
        relay.spawn(self.relaying.outbox(self.server.url()).run());

        let pool = self.pool.clone();
        let working = self.working.clone();
        Ok(Arc::new(Rows { name: name.into(), pool, queue, working, _relay: relay }))
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        self.working.shutdown().await?;
        self.relaying.shutdown().await?;
        self.cluster.kill().await?;
        self.server.stop().await
    }
}

#[async_trait::async_trait]
impl system::Queue for Rows {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        let json = serde_json::to_string(&Mail::new(number, size))?;
        let insert = sqlx::query("INSERT INTO dchan_outbox (queue, job) VALUES ($1, $2::jsonb)");

        let mut transaction = self.pool.begin().await?;
        insert.bind(&self.name).bind(json).execute(&mut *transaction).await?;
        Ok(transaction.commit().await?)
    }

    async fn len(&self) -> anyhow::Result<u64> {
        Ok(unfinished(&self.queue.counts().await?))
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        let worker = run_worker(&self.working, &self.name, slots, tally.clone());
        system::run_until_empty(worker, self, &tally).await
    }

    async fn clear(&self) -> anyhow::Result<()> {
        self.queue.change(QueueChange::DiscardAll(None)).await?;
        Ok(())
    }
}
