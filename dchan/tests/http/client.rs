//! A client that sends what it is told, and no header more.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use dchan_test_support::PATIENCE;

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
