//! Which connection a client uses for a request. The tests take the place of the node, so they see each connection.

use std::{
    io::{ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    process::{Command, Stdio},
};

use super::{Language, NODE, PYTHON, TOKEN, lacks_gevent, read_message};
use crate::process::{Cluster, Process, until};

/// The program `steps`, and the listener to which it connects.
struct Client {
    process: Process,
    listener: TcpListener,
    _dir: Cluster,
}

impl Client {
    /// Returns `None` if the interpreter is missing.
    fn start(language: Language, steps: &str) -> Option<Self> {
        Self::start_with(language, steps, |command, addr| {
            command.env("DCHAN_URL", format!("http://{addr}")).env("no_proxy", "127.0.0.1");
        })
    }

    /// Like [`start`](Self::start), with a function that directs the program to the listener's address.
    fn start_with(
        language: Language,
        steps: &str,
        direct: impl FnOnce(&mut Command, &str),
    ) -> Option<Self> {
        let cluster = language.install()?;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();

        let mut command = Command::new(language.interpreter);
        command.arg(cluster.path(&format!("steps.{}", language.extension)));
        command.args(steps.split(' ')).env("DCHAN_PUSH_TOKEN", TOKEN);
        direct(&mut command, &listener.local_addr().unwrap().to_string());
        let process = cluster.spawn_with(&mut command, Stdio::piped(), Stdio::null());
        Some(Self { process, listener, _dir: cluster })
    }

    /// Starts the program in each language.
    fn each(steps: &str) -> impl Iterator<Item = Self> {
        [PYTHON, NODE]
            .into_iter()
            .filter_map(move |language| Self::start(language, steps))
    }

    fn accept(&self) -> TcpStream {
        let (connection, _) = until("a connection", || self.listener.accept().ok());
        connection.set_nonblocking(false).unwrap();
        connection
    }

    /// Ends the steps that pause.
    fn resume(&mut self) {
        self.process.child.stdin.take();
    }

    /// Checks that the program ends without another connection.
    #[track_caller]
    fn ends_with(mut self, code: i32) {
        self.process.ends_with(code);
        assert_eq!(self.listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }
}

/// Answers the next request of a connection, and returns that request.
fn serve(connection: &TcpStream) -> String {
    let request = read_message(connection);
    respond(connection, &request);
    request
}

/// Accepts a push, or echoes a call or a stream.
fn respond(mut connection: &TcpStream, request: &str) {
    let (head, value) = request.split_once("\r\n\r\n").unwrap();
    let body = if head.contains("/queues/") {
        r#"{"id": "7", "added": true}"#.to_owned()
    } else if head.contains("text/event-stream") {
        format!("data: {value}\n\nevent: end\ndata: {{\"items\":1}}\n\n")
    } else {
        value.to_owned()
    };

    begin_response(connection, &body);
    connection.write_all(b"0\r\n\r\n").unwrap();
}

/// Sends the head of a response, and one chunk of its body.
fn begin_response(mut connection: &TcpStream, chunk: &str) {
    let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked";
    let response = format!("{head}\r\n\r\n{:x}\r\n{chunk}\r\n", chunk.len());
    connection.write_all(response.as_bytes()).unwrap();
}

/// Answers two steps `threads` on the same eight connections.
fn serve_threads(client: &Client) {
    let connections = [(); 8].map(|()| client.accept());
    for _ in 0..2 {
        // No request is answered before all have come, so no two of them can have the same connection.
        let requests = connections.each_ref().map(read_message);
        for (connection, request) in connections.iter().zip(&requests) {
            respond(connection, request);
        }
    }
}

#[test]
fn pushes_calls_and_streams_share_one_connection() {
    for client in Client::each("push push call stream stream call") {
        let connection = client.accept();
        for _ in 0..6 {
            serve(&connection);
        }
        client.ends_with(0);
    }
}

#[test]
fn a_push_that_is_lost_on_a_kept_connection_is_repeated_with_its_key() {
    for client in Client::each("push push") {
        let connection = client.accept();
        let first = serve(&connection);
        let lost = read_message(&connection);
        drop(connection);

        assert_ne!(lost, first);
        assert_eq!(serve(&client.accept()), lost);
        client.ends_with(0);
    }
}

#[test]
fn a_call_that_is_lost_on_a_kept_connection_is_not_repeated() {
    for client in Client::each("call call") {
        let connection = client.accept();
        serve(&connection);
        read_message(&connection);
        drop(connection);

        until("it fails", || client.process.stderr().contains("no whole response"));
        client.ends_with(1);
    }
}

#[test]
fn a_stream_is_whole_even_if_its_connection_breaks_after_the_last_event() {
    for client in Client::each("stream") {
        let connection = client.accept();
        read_message(&connection);
        begin_response(&connection, "data: \"Änn\"\n\nevent: end\ndata: {\"items\":1}\n\n");
        drop(connection);

        client.ends_with(0);
    }
}

#[test]
fn a_connection_that_the_server_has_closed_gets_no_call() {
    if let Some(mut client) = Client::start(PYTHON, "call pause call") {
        serve(&client.accept());
        client.resume();

        serve(&client.accept());
        client.ends_with(0);
    }
}

#[test]
fn a_connection_that_has_been_idle_for_too_long_is_replaced() {
    if let Some(client) = Client::start(PYTHON, "call expire call") {
        let mut expired = client.accept();
        serve(&expired);
        serve(&client.accept());

        assert_eq!(expired.read(&mut [0]).unwrap(), 0);
        client.ends_with(0);
    }
}

#[test]
fn threads_take_one_connection_each_and_leave_it_to_later_threads() {
    if let Some(client) = Client::start(PYTHON, "threads threads") {
        serve_threads(&client);
        client.ends_with(0);
    }
}

#[test]
fn greenlets_share_connections_only_within_a_thread_of_the_system() {
    if lacks_gevent() {
        return;
    }

    let client = Client::start(PYTHON, "gevent threads threads").unwrap();
    serve_threads(&client);
    client.ends_with(0);

    let client = Client::start(PYTHON, "gevent call system-thread").unwrap();
    let connection = client.accept();
    serve(&connection);
    serve(&client.accept());
    client.ends_with(0);
}

#[test]
fn a_forked_child_neither_uses_nor_closes_the_connection_of_its_parent() {
    if let Some(client) = Client::start(PYTHON, "call calling-child ending-child call") {
        let of_parent = client.accept();
        serve(&of_parent);
        serve(&client.accept());
        serve(&of_parent);
        client.ends_with(0);
    }
}

#[test]
fn leaving_a_stream_closes_its_connection_even_if_a_forked_child_has_a_copy() {
    if let Some(mut client) = Client::start(PYTHON, "call pausing-child leave pause") {
        let mut connection = client.accept();
        serve(&connection);
        read_message(&connection);
        begin_response(&connection, "data: 1\n\n");
        assert_eq!(connection.read(&mut [0]).unwrap(), 0);

        client.resume();
        client.ends_with(0);
    }
}

#[test]
fn python_keeps_its_connection_to_the_proxy_of_the_environment() {
    let client = Client::start_with(PYTHON, "call call", |command, addr| {
        command.env("DCHAN_URL", "http://127.0.0.1:1/api");
        command.env("http_proxy", format!("http://ann:a%40b@{addr}/"));
        command.env_remove("no_proxy").env_remove("NO_PROXY");
    });
    let Some(client) = client else {
        return;
    };

    let connection = client.accept();
    for _ in 0..2 {
        let request = serve(&connection);
        assert!(request.starts_with("POST http://127.0.0.1:1/api/calls/it?"), "{request}");
        assert!(request.contains("Proxy-Authorization: Basic YW5uOmFAYg=="), "{request}");
    }
    client.ends_with(0);
}
