//! A server with the page of a node, and numbers of its own.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use dchan::overview::{Act, Action, Snapshot};

use crate::http::client::{Answer, read_fields};

/// How often browsers get a snapshot.
const INTERVAL: Duration = Duration::from_millis(200);

/// A server that shows a snapshot. Dropped, it goes away.
pub(crate) struct Pretended {
    pub(crate) at: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    page: Answer,
    state: Mutex<State>,
}

struct State {
    snapshot: Snapshot,
    actions: Vec<Action>,
    /// The answer for any list of jobs.
    list: String,
    is_gone: bool,
}

impl Pretended {
    /// Shows these numbers by `page`, as a node has answered it, with all its headers.
    pub(crate) fn start(page: Answer, snapshot: Snapshot) -> Self {
        let state = Mutex::new(State {
            snapshot,
            actions: Vec::new(),
            list: String::new(),
            is_gone: false,
        });
        let shared = Arc::new(Shared { page, state });
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        let accepting = shared.clone();
        thread::spawn(move || accepting.accept(&listener));
        Self { at, shared }
    }

    /// Changes the numbers.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Snapshot)) {
        change(&mut self.shared.state.lock().unwrap().snapshot);
    }

    pub(crate) fn set_list(&self, list: &serde_json::Value) {
        self.shared.state.lock().unwrap().list = list.to_string();
    }

    /// What the page has asked for.
    pub(crate) fn actions(&self) -> Vec<Action> {
        self.shared.state.lock().unwrap().actions.clone()
    }
}

impl Drop for Pretended {
    fn drop(&mut self) {
        self.shared.state.lock().unwrap().is_gone = true;
        // The listener looks only when somebody connects.
        let _woken = TcpStream::connect(self.at);
    }
}

impl Shared {
    fn is_gone(&self) -> bool {
        self.state.lock().unwrap().is_gone
    }

    fn accept(self: &Arc<Self>, listener: &TcpListener) {
        while let (Ok((socket, _)), false) = (listener.accept(), self.is_gone()) {
            let this = self.clone();
            // An error is a browser that has left.
            thread::spawn(move || this.serve(socket).ok());
        }
    }

    /// Answers one request.
    fn serve(&self, mut socket: TcpStream) -> std::io::Result<()> {
        socket.set_nodelay(true)?;
        let mut from = BufReader::new(socket.try_clone()?);
        let mut request = String::new();
        from.read_line(&mut request)?;
        let headers = read_fields(&mut from);
        let length = headers.iter().find(|(name, _)| name == "content-length");
        let mut body = vec![0; length.map_or(0, |(_, length)| length.parse().unwrap())];
        from.read_exact(&mut body)?;
        match request.split(' ').nth(1) {
            Some("/") => {
                let headers =
                    self.page.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
                write!(
                    socket,
                    "HTTP/1.1 200 OK\r\nconnection: close\r\n{}\r\n",
                    headers.collect::<String>()
                )?;
                socket.write_all(&self.page.body)
            }
            Some("/events") => self.send_events(&mut socket),
            Some(path) if path.starts_with("/browse/list") => {
                let list = self.state.lock().unwrap().list.clone();
                write!(socket, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{list}")
            }
            Some("/act") => {
                let done = self.state.lock().unwrap().act(serde_json::from_slice(&body).unwrap());
                let length = done.len();
                write!(
                    socket,
                    "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{done}"
                )
            }
            _ => write!(
                socket,
                "HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
            ),
        }
    }

    fn send_events(&self, to: &mut TcpStream) -> std::io::Result<()> {
        write!(
            to,
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/event-stream\r\n\r\n"
        )?;
        while !self.is_gone() {
            let snapshot = serde_json::to_string(&self.state.lock().unwrap().snapshot).unwrap();
            write!(to, "data: {snapshot}\n\n")?;
            thread::sleep(INTERVAL);
        }
        Ok(())
    }
}

impl State {
    /// Changes the numbers as a cluster would. Returns what was done.
    fn act(&mut self, action: Action) -> &'static str {
        let channel = self
            .snapshot
            .channels
            .iter_mut()
            .find(|one| one.name == action.channel)
            .unwrap();
        let reasons = &mut channel.reasons;
        let done = match action.act {
            Act::Pause | Act::Resume => {
                channel.paused = action.act == Act::Pause;
                "Changed."
            }
            _ => {
                let is_meant = |id: &str| action.id.as_deref().is_none_or(|one| one == id);
                reasons
                    .iter_mut()
                    .for_each(|reason| reason.jobs.retain(|job| !is_meant(&job.id)));
                reasons.retain(|reason| !reason.jobs.is_empty());
                "Done."
            }
        };
        self.actions.push(action);
        done
    }
}
