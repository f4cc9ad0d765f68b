//! What happens to a server at each point of its streams. A stream is whole, or ends with an error after an unbroken
//! beginning.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use dchan_conformance::{
    cluster::{Cluster, PATIENCE, soon, stop, until},
    cluster_tests, tests_over,
};
use dchan_core::{CallError, Faults, Node, Server};
use tokio::time::{Instant, sleep};

use super::{
    Client, Event, Handlers, LATENCY, Reader, SECOND, Script, assert_serves, client_of,
    impatient_node,
};

cluster_tests![
    a_handler_fails_or_panics,
    a_server_finishes_its_streams_before_it_stops,
    a_server_stops_before_its_streams_have_ended,
    a_server_is_killed,
    a_server_is_cut_off,
    a_broken_connection_resumes,
];

tests_over!(
    virtual_time,
    (start_paused = true),
    Memory,
    dchan_conformance::tcp::TcpTransport,
    a_stream_has_eight_seconds_at_a_shutdown,
    a_silent_server_is_left_after_the_time_for_an_item,
    an_outage_of_any_length_leaves_no_stream_hanging,
    streams_are_whole_while_connections_break_at_random
);

/// The length of the streams that are stopped at each point.
const COUNT: u32 = 3;
/// The length of the stream that waits for credit.
const LONG_COUNT: u32 = 200;

const CALLER: usize = 0;
const SERVER: usize = 1;

/// A server with streams at each point: before the first item, between two, before the end, and waiting for credit.
struct Scene {
    caller: Node,
    client: Client,
    node: Node,
    _server: Server,
    handlers: Arc<Handlers>,
    streams: Vec<OpenStream>,
}

struct OpenStream {
    reader: Reader,
    script: Script,
    is_idempotent: bool,
}

impl Scene {
    async fn new(cluster: &Cluster) -> Self {
        let caller = impatient_node(cluster).await;
        let node = impatient_node(cluster).await;
        Self::between(caller, node).await
    }

    async fn between(caller: Node, node: Node) -> Self {
        let (server, handlers) = Handlers::serve(&node, 100).await;
        let client = client_of(&caller).await;
        let mut scene =
            Self { caller, client, node, _server: server, handlers, streams: Vec::new() };

        for is_idempotent in [false, true] {
            for point in 0..=COUNT {
                let script = Script::of(COUNT).after(point, Event::WaitAtGate);
                scene.open(script, is_idempotent, point).await;
            }
            scene.open(Script::of(LONG_COUNT).padded(100), is_idempotent, 1).await;
        }
        scene
    }

    /// Opens a stream with a small buffer, and reads its first `items`.
    async fn open(&mut self, script: Script, is_idempotent: bool, items: u32) {
        let mut call = self.client.call(script).within(PATIENCE).buffer(2048);
        if is_idempotent {
            call = call.idempotent();
        }

        let mut reader = Reader::new(call.await.unwrap());
        reader.take(items).await;
        self.streams.push(OpenStream { reader, script, is_idempotent });
    }

    /// Starts a second server, whose gate is open.
    async fn add_spare(&self, cluster: &Cluster) -> (Server, Arc<Handlers>) {
        let (server, handlers) = Handlers::serve(&cluster.node().await, 100).await;
        handlers.open_gate();
        soon("both servers", self.client.wait_for_servers(2)).await.unwrap();
        (server, handlers)
    }

    async fn assert_whole(&mut self) {
        for OpenStream { reader, script, .. } in self.streams.drain(..) {
            assert_eq!(reader.finish().await, (script.count, Ok(())), "{script:?}");
        }
    }

    /// Checks that all streams fail, but for the idempotent one without an item, which moves to the `spare` server.
    async fn assert_cut(&mut self, spare: &Handlers) {
        for OpenStream { reader, script, is_idempotent } in self.streams.drain(..) {
            let may_move = is_idempotent && reader.count == 0;
            let (count, end) = reader.finish().await;
            if may_move {
                assert_eq!((count, end), (script.count, Ok(())));
            } else {
                let is_gone = matches!(end, Err(CallError::ServerLost | CallError::ServerStopped));
                assert!(is_gone, "{script:?} ends with {end:?} after {count} items");
                assert!(
                    script.event.is_none_or(|(point, _)| count == point),
                    "{script:?}: {count}"
                );
            }
        }
        assert_eq!(spare.begun.load(SeqCst), 1);
    }
}

async fn a_handler_fails_or_panics(cluster: Arc<Cluster>) {
    let caller = cluster.node().await;
    let (_server, handlers) = Handlers::serve(&cluster.node().await, 1).await;
    let client = client_of(&caller).await;

    let failed = CallError::HandlerFailed { reason: "on purpose".into() };
    for (event, error) in [(Event::Fail, failed), (Event::Panic, CallError::Panicked)] {
        for point in 0..=COUNT {
            let script = Script::of(COUNT).after(point, event);
            let reader = Reader::call(&client, script).await;
            assert_eq!(reader.finish().await, (point, Err(error.clone())));

            if point > 0 {
                let begun = handlers.begun.load(SeqCst);
                let stream = client.call(script).within(PATIENCE).idempotent().await.unwrap();
                assert_eq!(Reader::new(stream).finish().await, (point, Err(error.clone())));
                assert_eq!(handlers.begun.load(SeqCst), begun + 1, "an item has come");
            }
        }
    }
    assert_serves(&client).await;
}

async fn a_server_finishes_its_streams_before_it_stops(cluster: Arc<Cluster>) {
    let mut scene = Scene::between(cluster.node().await, cluster.node().await).await;
    let shutdown = tokio::spawn(scene.node.clone().shutdown_within(PATIENCE));
    let view = scene.caller.view();
    until("the server leaves the view", || view.borrow().receivers.is_empty()).await;

    scene.handlers.open_gate();
    scene.assert_whole().await;
    shutdown.await.unwrap().unwrap();
}

async fn a_server_stops_before_its_streams_have_ended(cluster: Arc<Cluster>) {
    let mut scene = Scene::between(cluster.node().await, cluster.node().await).await;
    let (_spare, spare) = scene.add_spare(&cluster).await;

    // A busy machine may need longer to leave the cluster, which does not matter to the streams.
    let _late = scene.node.clone().shutdown_within(SECOND).await;
    scene.handlers.wait_until_running(0).await;
    scene.assert_cut(&spare).await;
}

async fn a_server_is_killed(cluster: Arc<Cluster>) {
    let mut scene = Scene::new(&cluster).await;
    let (_spare, spare) = scene.add_spare(&cluster).await;

    scene.node.abort();
    scene.assert_cut(&spare).await;
}

/// To the caller, a frozen server looks the same.
async fn a_server_is_cut_off(cluster: Arc<Cluster>) {
    let mut scene = Scene::new(&cluster).await;
    let (_spare, spare) = scene.add_spare(&cluster).await;

    cluster.black_hole(SERVER, CALLER);
    cluster.black_hole(CALLER, SERVER);
    scene.assert_cut(&spare).await;
    scene.handlers.wait_until_running(0).await;
}

async fn a_broken_connection_resumes(cluster: Arc<Cluster>) {
    let mut scene = Scene::between(cluster.node().await, cluster.node().await).await;
    let begun = scene.streams.len();

    // The connection breaks with items, credit and ends in it.
    let mut flowing = scene.streams.pop().unwrap();
    for round in 0..4 {
        flowing.reader.take(40).await;
        if round == 2 {
            scene.handlers.open_gate();
        }
        cluster.cut(CALLER, SERVER);
    }

    scene.streams.push(flowing);
    scene.assert_whole().await;
    assert_eq!(scene.handlers.begun.load(SeqCst), begun);
    stop(scene.node).await;
    stop(scene.caller).await;
}

async fn a_stream_has_eight_seconds_at_a_shutdown(cluster: Arc<Cluster>) {
    let mut scene = Scene::new(&cluster).await;
    let hanging = Reader::call(&scene.client, Script::of(COUNT).after(2, Event::Hang)).await;
    let began = Instant::now();
    let shutdown = tokio::spawn(scene.node.clone().shutdown());

    sleep(SECOND * 79 / 10).await;
    scene.handlers.open_gate();
    scene.assert_whole().await;

    assert_eq!(hanging.finish().await, (2, Err(CallError::ServerStopped)));
    assert!((8 * SECOND..10 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
    shutdown.await.unwrap().unwrap();
}

async fn a_silent_server_is_left_after_the_time_for_an_item(cluster: Arc<Cluster>) {
    let scene = Scene::new(&cluster).await;
    let within = 2 * SECOND;
    let mut readers = Vec::new();
    for point in 0..=COUNT {
        let script = Script::of(COUNT).after(point, Event::WaitAtGate);
        let stream = scene.client.call(script).item_within(within).idempotent().await.unwrap();
        let mut reader = Reader::new(stream);
        reader.take(point).await;
        readers.push(reader);
    }
    let (_spare, spare) = scene.add_spare(&cluster).await;

    cluster.black_hole(SERVER, CALLER);
    cluster.black_hole(CALLER, SERVER);
    for reader in readers {
        let expected = match reader.count {
            0 => (COUNT, Ok(())),
            point => (point, Err(CallError::ItemTimedOut { within })),
        };
        let began = Instant::now();
        assert_eq!(reader.finish().await, expected);
        assert!((within..within + SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
    }
    assert_eq!(spare.begun.load(SeqCst), 1);
}

/// Neither node gives the other up, one does, or both do. The handlers end during the outage or after it.
async fn an_outage_of_any_length_leaves_no_stream_hanging(first: Arc<Cluster>) {
    let short = 5 * SECOND;
    let long = 20 * SECOND;
    for (of_caller, of_server) in [(long, long), (short, long), (long, short), (short, short)] {
        for ends_during_outage in [false, true] {
            let cluster = Cluster::again(&first);
            let caller = cluster.node_with(|config| config.times.lane = of_caller).await;
            let node = cluster.node_with(|config| config.times.lane = of_server).await;
            let mut scene = Scene::between(caller, node).await;

            cluster.black_hole(SERVER, CALLER);
            cluster.black_hole(CALLER, SERVER);
            if ends_during_outage {
                scene.handlers.open_gate();
            }
            sleep(12 * SECOND).await;
            cluster.heal(CALLER, SERVER);
            scene.handlers.open_gate();

            if of_caller.min(of_server) == long {
                scene.assert_whole().await;
            }
            for OpenStream { reader, script, .. } in scene.streams.drain(..) {
                let (count, end) = reader.finish().await;
                assert!(end.is_err() || count == script.count, "{count} items of {script:?}");
            }
            scene.handlers.wait_until_running(0).await;
            assert_serves(&scene.client).await;
        }
    }
}

async fn streams_are_whole_while_connections_break_at_random(cluster: Arc<Cluster>) {
    let mut scene = Scene::new(&cluster).await;
    let begun = scene.streams.len();

    cluster.set_faults(Faults { delay: LATENCY / 50..LATENCY / 5, cut_every: 30 });
    scene.handlers.open_gate();
    scene.assert_whole().await;
    for _ in 0..20 {
        assert_serves(&scene.client).await;
    }
    assert_eq!(scene.handlers.begun.load(SeqCst), begun + 20);
}
