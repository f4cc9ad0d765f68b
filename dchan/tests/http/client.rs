//! A client that sends what it is told, and no header more.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use dchan_test_support::PATIENCE;
use serde_json::Value;
use tokio::time::Instant;

/// The answer to a request.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// With names in lower case.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }
}

/// A stream of server-sent events.
pub(crate) struct Events {
    from: BufReader<TcpStream>,
    /// What has been read of the body, and not returned yet.
    unread: Vec<u8>,
}

impl Events {
    /// Waits for the head of the answer, which must begin a stream of events.
    #[track_caller]
    pub(crate) fn of(mut from: BufReader<TcpStream>) -> Self {
        let head = read_head(&mut from);
        assert_eq!((head.status, head.header("content-type")), (200, Some("text/event-stream")));
        Self { from, unread: Vec::new() }
    }

    /// Returns the value of the next event, which must be one line of data.
    #[track_caller]
    pub(crate) fn next_message(&mut self) -> Value {
        let event = self.next_event();
        assert!(!event.contains(['\r', '\n']), "{event}");
        serde_json::from_str(event.strip_prefix("data: ").expect(&event)).unwrap()
    }

    /// Returns the lines of the next event that is no comment.
    pub(crate) fn next_event(&mut self) -> String {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let Some(end) = memchr::memmem::find(&self.unread, b"\n\n") else {
                assert!(Instant::now() < deadline, "only comments have come");
                self.read_chunk();
                continue;
            };

            let event = String::from_utf8(self.unread.drain(..end + 2).collect()).unwrap();
            if !event.starts_with(':') {
                return event[..end].into();
            }
        }
    }

    /// Checks that the response ends here, and not by a broken connection.
    #[track_caller]
    pub(crate) fn assert_end(mut self) {
        let mut line = String::new();
        self.from.read_line(&mut line).unwrap();
        assert_eq!((&*self.unread, &*line), (&b""[..], "0\r\n"));
    }

    fn read_chunk(&mut self) {
        let mut line = String::new();
        self.from.read_line(&mut line).unwrap();
        let size = usize::from_str_radix(line.trim(), 16).unwrap();
        assert_ne!(size, 0, "the stream has ended");

        // A line break follows the chunk.
        let mut chunk = vec![0; size + 2];
        self.from.read_exact(&mut chunk).unwrap();
        self.unread.extend_from_slice(&chunk[..size]);
    }
}

/// Sends a request with these headers, and returns the answer, whose length must be known.
pub(crate) fn ask(at: SocketAddr, request: &str, headers: &[&str], body: &str) -> Answer {
    let mut from = send(at, request, headers, body);
    let mut answer = read_head(&mut from);
    let length = answer.header("content-length").map_or(0, |length| length.parse().unwrap());
    answer.body = vec![0; length];
    from.read_exact(&mut answer.body).unwrap();
    answer
}

/// Gets what is at a path, as a browser on this machine does.
pub(crate) fn get(at: SocketAddr, path: &str) -> Answer {
    ask(at, &format!("GET {path}"), &[&format!("host: {at}")], "")
}

/// Sends a request with these headers, and leaves the answer to the caller.
pub(crate) fn send(
    at: SocketAddr,
    request: &str,
    headers: &[&str],
    body: &str,
) -> BufReader<TcpStream> {
    let mut socket = TcpStream::connect(at).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let headers = headers.iter().map(|header| format!("{header}\r\n")).collect::<String>();
    let length = body.len();
    let request = format!("{request} HTTP/1.1\r\n{headers}content-length: {length}\r\n\r\n{body}");
    // In one piece: between several, TCP may wait for 40 ms.
    socket.write_all(request.as_bytes()).unwrap();
    BufReader::new(socket)
}

/// Reads an answer up to its body.
pub(crate) fn read_head(from: &mut impl BufRead) -> Answer {
    let mut first = String::new();
    from.read_line(&mut first).unwrap();
    let status = first.split(' ').nth(1).unwrap().parse().unwrap();
    Answer { status, headers: read_fields(from), body: Vec::new() }
}

/// Reads headers up to the empty line, with names in lower case.
pub(crate) fn read_fields(from: &mut impl BufRead) -> Vec<(String, String)> {
    let lines = from.lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    let field = |line: String| {
        let (name, value) = line.split_once(':').unwrap();
        (name.to_lowercase(), value.trim().to_owned())
    };
    lines.map(field).collect()
}
