//! Redis with a server of its own, which the first receiver starts. A queue is a list. A worker moves jobs to a list of
//! what it has in hand, and removes them from there when they are done.

use dchan_benches::{Contender, Msg, Ready, Setup, Side};
use redis::{AsyncConnectionConfig, Client, Pipeline, Value, aio::MultiplexedConnection, cmd};
use tempfile::TempDir;
use tokio::{process::Child, task::JoinHandle};

use crate::server::{self, is_on_path};

const SERVER: &str = "redis-server";
/// The lists there and back.
const FORWARD_LIST: &str = "there";
const RETURN_LIST: &str = "back";
/// The list of tokens. A sender takes one for each [`batch`] that it sends, and a worker puts it back: so the queue
/// does not grow without end.
const TOKEN_LIST: &str = "room";
/// How many tokens there are.
const TOKENS: usize = 16;

/// Lists, as reliable queues.
pub(crate) struct Redis;

/// How many jobs a worker has in hand at most.
fn batch(setup: &Setup) -> usize {
    setup.queue().min(1000)
}

impl Contender for Redis {
    type Side = End;

    fn name(&self) -> &'static str {
        "redis"
    }

    fn help(&self) -> &'static str {
        "Redis lists without persistence: up to 1,000 jobs pushed together, moved with LMOVE by 500, removed with LREM"
    }

    fn lacks(&self, _: &Setup) -> Option<String> {
        (!is_on_path(SERVER)).then(|| format!("there is no {SERVER} on the PATH"))
    }

    async fn listen(&self, setup: &Setup, before: &[String], ready: Ready) -> anyhow::Result<End> {
        let (server, at) = match before {
            [] => start().map(|(server, at)| (Some(server), at))?,
            [at, ..] => (None, at.clone()),
        };
        let mut connection = connect(&at).await?;
        if server.is_some() {
            let mut room = cmd("RPUSH");
            room.arg(TOKEN_LIST).arg(&[0; TOKENS]).exec_async(&mut connection).await?;
        }
        ready.say(at);
        let jobs = Jobs::new(FORWARD_LIST, before.len(), batch(setup));
        Ok(End { server, connection, out: RETURN_LIST, room: 0, batch: batch(setup), jobs })
    }

    async fn connect(&self, setup: &Setup, to: &[String]) -> anyhow::Result<End> {
        let connection = connect(&to[0]).await?;
        let jobs = Jobs::new(RETURN_LIST, 0, batch(setup));
        Ok(End { server: None, connection, out: FORWARD_LIST, room: 0, batch: batch(setup), jobs })
    }
}

/// Nothing is stored, as with the others.
fn start() -> anyhow::Result<((Child, TempDir), String)> {
    let (port, dir) = (server::free_port()?.to_string(), tempfile::tempdir()?);
    let mut server = server::command(SERVER);
    server.args(["--bind", "127.0.0.1", "--port", &port, "--save", "", "--appendonly", "no"]);
    server.arg("--dir").arg(dir.path());
    Ok(((server.spawn()?, dir), format!("redis://127.0.0.1:{port}")))
}

async fn connect(at: &str) -> anyhow::Result<MultiplexedConnection> {
    let client = Client::open(at)?;
    // Whoever waits for a job waits for as long as it takes.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let attempt = || client.get_multiplexed_async_connection_with_config(&config);
    Ok(server::connect(attempt).await?)
}

/// A connection, and the server if this end has started it.
pub(crate) struct End {
    server: Option<(Child, TempDir)>,
    connection: MultiplexedConnection,
    out: &'static str,
    /// How many messages may go before the next token.
    room: usize,
    batch: usize,
    jobs: Jobs,
}

impl Side for End {
    async fn send(&mut self, message: Msg) -> anyhow::Result<()> {
        self.send_all(std::iter::once(message)).await
    }

    async fn send_all(
        &mut self,
        mut messages: impl Iterator<Item = Msg> + Send,
    ) -> anyhow::Result<()> {
        while let Some(first) = messages.next() {
            if self.room == 0 {
                cmd("BLPOP").arg(TOKEN_LIST).arg(0).exec_async(&mut self.connection).await?;
                self.room = self.batch;
            }
            let mut push = cmd("RPUSH");
            push.arg(self.out).arg(first.encode()?);
            self.room -= 1;
            for message in messages.by_ref().take(self.room) {
                push.arg(message.encode()?);
                self.room -= 1;
            }
            push.exec_async(&mut self.connection).await?;
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<Option<Msg>> {
        loop {
            if let Some(job) = self.jobs.next() {
                return Msg::decode(job).map(Some);
            }
            self.jobs.fetch(&self.connection).await?;
        }
    }

    async fn end(mut self) -> anyhow::Result<()> {
        self.jobs.finish(self.connection).await?;
        match self.server {
            Some((mut server, _dir)) => Ok(server.kill().await?),
            None => Ok(()),
        }
    }
}

/// What a worker has in hand: while it is at one half, the other one comes.
struct Jobs {
    queue: &'static str,
    /// The list of it.
    in_hand: String,
    all: Vec<Vec<u8>>,
    /// How many of them are done, or being worked on.
    begun: usize,
    coming: Option<JoinHandle<anyhow::Result<Vec<Vec<u8>>>>>,
    /// How many to ask for: few, if few came the last time.
    want: usize,
    batch: usize,
    /// How many were done since the last token was put back.
    done: usize,
}

impl Jobs {
    fn new(queue: &'static str, worker: usize, batch: usize) -> Self {
        let (in_hand, all) = (format!("{queue}.{worker}"), Vec::new());
        Self { queue, in_hand, all, begun: 0, coming: None, want: 1, batch, done: 0 }
    }

    /// The next job. Those before it are done.
    fn next(&mut self) -> Option<&[u8]> {
        let next = self.all.get(self.begun)?;
        self.begun += 1;
        Some(next)
    }

    /// Says what is done, and goes on with what has come. Waits if that is nothing.
    async fn fetch(&mut self, from: &MultiplexedConnection) -> anyhow::Result<()> {
        let come = match self.coming.take() {
            Some(coming) => coming.await??,
            None => Vec::new(),
        };
        let (mut pipe, done) = self.settle();
        if come.is_empty() {
            self.ask(&mut pipe, "BLMOVE").arg(0);
            for _ in 1..self.want {
                self.ask(&mut pipe, "LMOVE");
            }
            self.all = answer(pipe, done, from.clone()).await?;
            if self.all.len() > 1 {
                self.ask_ahead(redis::pipe(), 0, from);
            }
        } else {
            self.all = come;
            self.ask_ahead(pipe, done, from);
        }
        self.want = (2 * self.all.len()).min(self.batch / 2);
        Ok(())
    }

    fn ask_ahead(&mut self, mut pipe: Pipeline, done: usize, from: &MultiplexedConnection) {
        for _ in 0..self.want {
            self.ask(&mut pipe, "LMOVE");
        }
        self.coming = Some(tokio::spawn(answer(pipe, done, from.clone())));
    }

    fn ask<'a>(&self, pipe: &'a mut Pipeline, how: &str) -> &'a mut Pipeline {
        pipe.cmd(how).arg(self.queue).arg(&self.in_hand).arg("LEFT").arg("RIGHT")
    }

    /// Says what is done. If the server has gone, then everything was received: nobody stops it before.
    async fn finish(&mut self, from: MultiplexedConnection) -> anyhow::Result<()> {
        let (pipe, done) = self.settle();
        if done > 0
            && let Ok(answers) = pipe.query_async::<Vec<Value>>(&mut from.clone()).await
        {
            check(&answers)?;
        }
        Ok(())
    }

    /// What says that all is done that has begun, and how many answers it has.
    fn settle(&mut self) -> (Pipeline, usize) {
        let mut pipe = redis::pipe();
        for job in self.all.drain(..).take(self.begun) {
            pipe.cmd("LREM").arg(&self.in_hand).arg(1).arg(job);
        }
        self.done += std::mem::take(&mut self.begun);
        while self.done >= self.batch {
            self.done -= self.batch;
            pipe.cmd("RPUSH").arg(TOKEN_LIST).arg(0);
        }
        let answers = pipe.len();
        (pipe, answers)
    }
}

/// The jobs that have come. Before them are the answers for those that are done.
async fn answer(
    pipe: Pipeline,
    done: usize,
    mut from: MultiplexedConnection,
) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut answers: Vec<Value> = pipe.query_async(&mut from).await?;
    let moved = answers.split_off(done);
    check(&answers)?;
    // One may come behind a place where there was none yet.
    let jobs = moved.into_iter().filter_map(|job| match job {
        Value::BulkString(job) => Some(job),
        _ => None,
    });
    Ok(jobs.collect())
}

/// Each job was there to be removed.
fn check(answers: &[Value]) -> anyhow::Result<()> {
    let nothing = answers.iter().find(|answer| !matches!(answer, Value::Int(1..)));
    nothing.map_or(Ok(()), |answer| Err(anyhow::anyhow!("a job was not in hand: {answer:?}")))
}
