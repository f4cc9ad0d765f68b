//! A server with the page of a node, and numbers of its own.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use dchan::overview::{Act, Action, Snapshot};

use crate::http::client::{get, read_fields};

/// A server that shows a snapshot. Dropped, it goes away.
pub(crate) struct Pretended {
    pub(crate) at: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    /// The server of a node, from which the files of the page come.
    page: SocketAddr,
    state: Mutex<State>,
}

struct State {
    snapshot: Snapshot,
    actions: Vec<Action>,
    is_gone: bool,
}

impl Pretended {
    /// Shows these numbers with the page of the node at `page`.
    pub(crate) fn start(page: SocketAddr, snapshot: Snapshot) -> Self {
        let state = Mutex::new(State { snapshot, actions: Vec::new(), is_gone: false });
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

    /// What the page has asked for since the last call.
    pub(crate) fn take_actions(&self) -> Vec<Action> {
        std::mem::take(&mut self.shared.state.lock().unwrap().actions)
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
            Some(path) if path == "/" || path.starts_with("/?") => {
                self.send_file(path, &mut socket)
            }
            Some("/snapshot") => {
                let json = serde_json::to_string(&self.state.lock().unwrap().snapshot).unwrap();
                write!(socket, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{json}")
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

    /// Passes on a file of the page with all its headers, and adds the policy that many sites have.
    fn send_file(&self, path: &str, to: &mut TcpStream) -> std::io::Result<()> {
        let file = get(self.page, path);

        write!(to, "HTTP/1.1 200 OK\r\nconnection: close\r\n")?;
        for (name, value) in &file.headers {
            write!(to, "{name}: {value}\r\n")?;
        }
        write!(to, "content-security-policy: default-src 'self'\r\n\r\n")?;
        to.write_all(&file.body)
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
            Act::RunSchedule => "Job added.",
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
