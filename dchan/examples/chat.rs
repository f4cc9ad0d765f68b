//! A chat server with several equal instances, which share transient events through subjects. A client can use any of
//! them:
//!
//! ```sh
//! for n in 1 2 3; do
//!     cargo run --release --example chat -- target/chat/db target/chat/$n 127.0.0.1:808$n 127.0.0.1:700$n 127.0.0.1:700{1,2,3} &
//! done
//! curl -N http://127.0.0.1:8081/rooms/rust/messages &               # follows a room
//! curl --data hello http://127.0.0.1:8082/rooms/rust/messages       # reaches its members on all instances
//! curl -X PUT --data Crabs http://127.0.0.1:8082/rooms/rust/title   # invalidates the caches of all instances
//! curl http://127.0.0.1:8083/rooms/rust/title
//! curl --data hello http://127.0.0.1:8083/translations              # waits for the reply of a job
//! ```
//!
//! The arguments are a directory that stands for the shared database, the instance's own data directory, its addresses
//! for HTTP and for dchan, and the founders. Without any, one instance runs alone.

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::{collections::HashMap, fmt::Display, fs, io, path::PathBuf, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{DefaultBodyLimit, Path, State},
    http::StatusCode,
    response::{
        IntoResponse, Sse,
        sse::{Event, KeepAlive},
    },
    routing::{get, post},
};
use dchan::{
    Job, Node, RecvError, ReplicatedQueue, Subjects,
    subjects::{Subscription, literal_part},
};
use futures::{StreamExt, TryFutureExt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use tokio::{net::TcpListener, sync::OnceCell, task::spawn_blocking, time::timeout};

const MAX_BODY_SIZE: usize = 16 << 10;
const MAX_CACHED_TITLES: usize = 10_000;
const TRANSLATION_TIMEOUT: Duration = Duration::from_secs(10);

/// What the handlers of requests share. Each name is opened once in the process, however many rooms there are.
#[derive(Clone)]
struct App {
    /// What is said in the rooms. The subject is the key of the room.
    messages: Subjects<String>,
    /// Tells all instances that a title has changed. The subject is the key of the room.
    title_changes: Subjects<()>,
    /// The replies of jobs. The subject is the inbox of the request that waits.
    replies: Subjects<String>,
    translations: ReplicatedQueue<Translation>,
    titles: Arc<TitleCache>,
}

#[derive(Serialize, Deserialize)]
struct Translation {
    text: String,
    reply_to: String,
}

type Refusal = (StatusCode, String);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    run(std::env::args().skip(1)).await
}

pub(crate) async fn run(mut args: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let mut next_or = |default: &str| args.next().unwrap_or_else(|| default.into());
    let database = Database::open(next_or("target/chat/db").into())?;
    let data = next_or("target/chat/alone");
    let listener = TcpListener::bind(next_or("127.0.0.1:8081")).await?;
    let addr = next_or("127.0.0.1:0");
    let node = Node::builder(addr).founders(args).data_dir(data).start().await?;

    let app = App {
        messages: node.subjects("messages").await?,
        title_changes: node.subjects("title-changes").await?,
        replies: node.subjects("replies").await?,
        translations: node.jobs("translations").await?,
        titles: Arc::new(TitleCache { database, cached: Mutex::default() }),
    };

    // The subscription comes before the first request, so that no title is cached while its change could pass unseen.
    let changes = app.title_changes.subscribe("*")?;
    tokio::spawn(app.titles.clone().follow(changes));

    let replies = app.replies.clone();
    let translator = node.worker("translations").at_once(8);
    let translating = translator.run(move |job| translate(job, replies));

    let routes = Router::new()
        .route("/rooms/{room}/messages", get(follow_room).post(say))
        .route("/rooms/{room}/title", get(title).put(set_title))
        .route("/translations", post(request_translation))
        .layer(DefaultBodyLimit::max(MAX_BODY_SIZE))
        .with_state(app);
    println!("listening on http://{}", listener.local_addr()?);
    let serving = async {
        tokio::select! {
            served = axum::serve(listener, routes) => served?,
            signal = terminated() => signal?,
        }
        anyhow::Ok(node.clone().shutdown().await?)
    };

    tokio::try_join!(serving, translating.err_into()).map(drop)
}

/// Waits for Ctrl-C, or for the SIGTERM of a deploy.
async fn terminated() -> io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut sigterm = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = sigterm.recv() => Ok(()),
            interrupted = tokio::signal::ctrl_c() => interrupted,
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}

/// Streams the messages of a room as server-sent events. The subscription ends when the client leaves.
async fn follow_room(
    State(app): State<App>,
    Path(room): Path<String>,
) -> Result<impl IntoResponse, Refusal> {
    let subscription = app.messages.subscribe(&key_of(&room)).map_err(unavailable)?;

    let events = subscription.map(|received| match received {
        // As JSON, a user's line break cannot end the event.
        Ok(message) => Event::default().json_data(message.value()),
        // A client that was too slow, or whose instance was cut off, would now load the room's history again.
        Err(_missed) => Ok(Event::default().event("gap").data("{}")),
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

async fn say(
    State(app): State<App>,
    Path(room): Path<String>,
    text: String,
) -> Result<(), Refusal> {
    app.messages.publish(&key_of(&room), text).await.map_err(unavailable)?;
    Ok(())
}

async fn title(State(app): State<App>, Path(room): Path<String>) -> Result<String, Refusal> {
    let title = app.titles.get(&key_of(&room)).await.map_err(unavailable)?;
    // A room that has no title yet is called by its name.
    Ok(title.unwrap_or(room))
}

async fn set_title(
    State(app): State<App>,
    Path(room): Path<String>,
    title: String,
) -> Result<(), Refusal> {
    let key = key_of(&room);

    // axum drops a handler whose client leaves. A task of its own cannot end between the write and the invalidation.
    let change = tokio::spawn(async move {
        app.titles.database.write_title(&key, title).await?;
        // This instance gets the event too, but its client may ask again before that.
        app.titles.forget(&key);
        app.title_changes.publish(&key, ()).await?;
        anyhow::Ok(())
    });
    change.await.map_err(unavailable)?.map_err(unavailable)
}

/// Pushes a job, which any instance may run, and waits for its reply.
async fn request_translation(State(app): State<App>, text: String) -> Result<String, Refusal> {
    // The inbox is opened before the push, so that the quickest reply finds it.
    let mut inbox = app.replies.inbox().map_err(unavailable)?;
    let job = Translation { text, reply_to: inbox.subject().into() };

    let asking = async {
        app.translations.push(job).expires_after(TRANSLATION_TIMEOUT).await?;
        loop {
            match inbox.recv().await {
                Ok(reply) => return anyhow::Ok(reply.into_value()),
                // What was missed need not have been this reply.
                Err(RecvError::Gap) => {}
                Err(error) => return Err(error.into()),
            }
        }
    };
    match timeout(TRANSLATION_TIMEOUT, asking).await {
        Ok(reply) => reply.map_err(unavailable),
        Err(_) => Err((StatusCode::GATEWAY_TIMEOUT, "no translation came in time\n".into())),
    }
}

/// A job that runs twice replies twice. The inbox is gone by then, so the second reply reaches nobody.
async fn translate(job: Job<Translation>, replies: Subjects<String>) -> anyhow::Result<()> {
    let translation = job.text.to_uppercase(); // stands for a model that takes its time
    replies.publish(&job.reply_to, translation).await?;
    Ok(())
}

/// Returns what stands for a room in subjects, in the cache and in the database. As a pattern, the name `*` itself would
/// let a client follow all rooms. A key has no dot or slash, so it also names no file outside the database.
fn key_of(room: &str) -> String {
    literal_part(room)
}

fn unavailable(error: impl Display) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
}

/// The titles that this instance has read from the database.
struct TitleCache {
    database: Database,
    /// A cell is added before its title is read. If the title changes meanwhile, the cell is removed, and the read that
    /// may be stale fills a cell that no later request finds.
    cached: Mutex<HashMap<String, Cell>>,
}

/// Has the title of a room once it is read, or `None` if the room has none.
type Cell = Arc<OnceCell<Option<String>>>;

impl TitleCache {
    async fn get(&self, key: &str) -> io::Result<Option<String>> {
        let cell = self.cell(key);
        cell.get_or_try_init(|| self.database.read_title(key)).await.cloned()
    }

    fn cell(&self, key: &str) -> Cell {
        let mut cached = self.cached.lock();
        if cached.len() >= MAX_CACHED_TITLES {
            cached.clear();
        }
        cached.entry(key.into()).or_default().clone()
    }

    fn forget(&self, key: &str) {
        self.cached.lock().remove(key);
    }

    /// Forgets each title that changes, until the node stops.
    async fn follow(self: Arc<Self>, mut changes: Subscription<()>) {
        while let Some(change) = changes.next().await {
            match change {
                Ok(change) => self.forget(change.subject()),
                // After a gap, any title may have changed.
                Err(_missed) => self.cached.lock().clear(),
            }
        }
    }
}

/// Stands for your database, with a file for each room.
struct Database {
    dir: PathBuf,
}

impl Database {
    fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self { dir })
    }

    async fn read_title(&self, key: &str) -> io::Result<Option<String>> {
        let file = self.dir.join(key);
        match spawn_blocking(|| fs::read_to_string(file)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    /// Replaces the file by a rename, so that no instance reads half a title.
    async fn write_title(&self, key: &str, title: String) -> io::Result<()> {
        let file = self.dir.join(key);
        let dir = self.dir.clone();
        let writing = move || {
            let draft = NamedTempFile::new_in(dir)?;
            fs::write(&draft, title)?;
            draft.persist(file)?;
            Ok(())
        };
        spawn_blocking(writing).await?
    }
}
