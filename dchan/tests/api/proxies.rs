//! Clusters behind nginx and HAProxy, with the settings of the manual.

use std::{
    env, fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use dchan::{
    Node, Sender,
    tls::{Authority, Tls},
};
use dchan_test_support::{Process, free_addresses, missing_program, soon, until};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    time::sleep,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, SignatureScheme, client::ResolvesClientCert, sign::CertifiedKey},
};

const NGINX: &str = include_str!("../../../docs/deploy/nginx.conf");
const HAPROXY: &str = include_str!("../../../docs/deploy/haproxy.cfg");
const OUTAGE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Nginx,
    Haproxy,
    /// HAProxy, with the calls of all peers on one connection to the node.
    Pooling,
}

/// A proxy in front of one node.
struct Proxy {
    kind: Kind,
    program: PathBuf,
    process: Option<Process>,
    outer: String,
    inner: String,
    tls: Option<Tls>,
    dir: TempDir,
}

impl Proxy {
    /// Returns `None` if the program is not installed.
    async fn start(kind: Kind, authority: Option<&Authority>) -> Option<Self> {
        let program = find(if kind == Kind::Nginx { "nginx" } else { "haproxy" })?;
        let [outer, inner] = free_addresses::<2>().try_into().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let tls = authority.map(|authority| issue_certificates(authority, dir.path()));

        let mut proxy = Self { kind, program, process: None, outer, inner, tls, dir };
        fs::write(proxy.dir.path().join("settings"), proxy.settings()).unwrap();
        proxy.resume().await;
        Some(proxy)
    }

    /// Returns the manual's settings, with this proxy's addresses and files.
    fn settings(&self) -> String {
        let dir = self.dir.path().to_str().unwrap();
        let settings = match self.kind {
            Kind::Nginx => nginx_within(dir),
            Kind::Haproxy => HAPROXY.to_owned(),
            Kind::Pooling => HAPROXY.replace("http-reuse never", "http-reuse always"),
        };
        let settings = settings
            .replace("10.0.0.1:7001", &self.outer)
            .replace("127.0.0.1:7002", &self.inner)
            .replace("/etc/dchan", dir);

        if self.tls.is_some() {
            settings
        } else {
            without_tls(&settings)
        }
    }

    async fn resume(&mut self) {
        let mut command = Command::new(&self.program);
        match self.kind {
            Kind::Nginx => command.args(["-e", "stderr", "-p", ".", "-c", "settings"]),
            Kind::Haproxy | Kind::Pooling => command.args(["-W", "-db", "-f", "settings"]),
        };
        command.current_dir(&self.dir);

        let process =
            self.process.insert(Process::start(&mut command, self.dir.path().join("log")));
        until("the proxy listens", || {
            assert!(process.child.try_wait().unwrap().is_none(), "{}", process.stderr());
            TcpStream::connect(&self.outer).is_ok()
        })
        .await;
    }

    fn reload(&self) {
        let signal = if self.kind == Kind::Nginx { "-HUP" } else { "-USR2" };
        self.process.as_ref().unwrap().signal(signal);
    }

    /// Ends the proxy at once. Killing it would leave its workers behind.
    fn stop(&mut self) {
        if let Some(mut process) = self.process.take()
            && process.child.try_wait().unwrap().is_none()
        {
            process.signal("-TERM");
            process.wait();
        }
    }

    /// Starts the node behind this proxy.
    async fn node(&self, founder: &Self) -> Node {
        let mut builder = Node::builder(&self.inner).advertise(&self.outer).proxied();
        if let Some(tls) = &self.tls {
            builder = builder.tls(tls.clone());
        }
        if self.outer == founder.outer {
            builder = builder.data_dir(self.dir.path().join("data"));
        }
        let starting = builder.founders([&founder.outer]).join_unless_founder().start();
        soon("the node starts", starting).await.unwrap()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop();
    }
}

fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).chain(["/usr/sbin".into()]);
    let found = dirs.map(|dir| dir.join(program)).find(|path| path.is_file());
    if found.is_none() {
        missing_program(program);
    }
    found
}

/// Writes the files of a proxy, and returns the certificates of its node.
fn issue_certificates(authority: &Authority, dir: &Path) -> Tls {
    let any_host = authority.issue_for_any_host("dchan").unwrap();
    fs::write(dir.join("identity.pem"), authority.identity_pem(&any_host)).unwrap();
    fs::write(dir.join("ca.pem"), authority.certificate_pem()).unwrap();

    let own = authority.issue(["127.0.0.1", "localhost"]).unwrap();
    Tls::from_identity_pem(authority.identity_pem(&own)).unwrap()
}

/// Returns the manual's settings for an nginx that stays in the foreground, and writes only to `dir`.
fn nginx_within(dir: &str) -> String {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {dir}/{kind};"))
        .concat();
    let settings = NGINX.replace("http {", &format!("http {{ access_log off; {temporary}"));
    format!("daemon off; pid {dir}/pid; error_log stderr;\n{settings}")
}

fn without_tls(settings: &str) -> String {
    let mut plain = String::new();
    for line in settings.lines().filter(|line| !line.contains("ssl_")) {
        plain += &match line.split_once(" ssl alpn ") {
            Some((address, _certificates)) => format!("{address} proto h2\n"),
            None => line.replace(" ssl ", " ").replace("grpcs:", "grpc:") + "\n",
        };
    }
    plain
}

/// Runs a call, a stream and a job through a reload and an outage of all proxies.
async fn outlasts_the_proxies(kind: Kind, authority: Option<&Authority>) {
    let mut proxies = Vec::new();
    for _ in 0..3 {
        let Some(proxy) = Proxy::start(kind, authority).await else {
            return;
        };
        proxies.push(proxy);
    }
    let founder = proxies[0].node(&proxies[0]).await;
    let server = proxies[1].node(&proxies[0]).await;
    let caller = proxies[2].node(&proxies[0]).await;

    // The handler sends a number whenever the test counts on, and answers after the last.
    let (step, steps) = watch::channel(0_u8);
    let follow = move |to: Sender<Vec<u8>>| {
        let mut steps = steps.clone();
        async move {
            for number in 0..3 {
                steps.wait_for(|step| *step >= number).await.unwrap();
                // This is more than nginx admits by default.
                to.send(vec![number; 2 << 20]).await.unwrap();
            }
        }
    };
    let _server = server.serve("follow", follow).await.unwrap();
    let (to, mut stream) = caller.channel::<Vec<u8>>();
    let client = caller.client::<Sender<Vec<u8>>, ()>("follow").await.unwrap();
    let call = tokio::spawn(client.call(to).within(Duration::from_secs(300)).into_future());
    let mut next = async || soon("an item", stream.recv()).await.unwrap().unwrap()[0];
    assert_eq!(next().await, 0);

    let mut worker = server.worker::<u8>("jobs").await.unwrap();
    let queue = caller.jobs::<u8>("jobs").await.unwrap();
    queue.push(1).await.unwrap();
    let job = soon("the job", worker.recv()).await.unwrap().unwrap();
    let mut idle_worker = founder.worker::<u8>("jobs").await.unwrap();

    let cuts = || server.metrics().peers[&caller.id()].cuts.values().sum::<u64>();
    let cuts_before = cuts();
    proxies.iter().for_each(Proxy::reload);
    until("the old workers of the proxies end", || cuts() > cuts_before).await;
    step.send_replace(1);
    assert_eq!(next().await, 1);

    proxies.iter_mut().for_each(Proxy::stop);
    sleep(OUTAGE).await;
    for proxy in &mut proxies {
        proxy.resume().await;
    }
    step.send_replace(2);
    assert_eq!(next().await, 2);
    assert_eq!(soon("the answer", call).await.unwrap(), Ok(()));
    assert!(soon("the leader's word", job.done()).await);

    // A repeated job would come before this one.
    drop(worker);
    queue.push(2).await.unwrap();
    assert_eq!(*soon("the next job", idle_worker.recv()).await.unwrap().unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_outlasts_nginx() {
    let authority = Authority::new().unwrap();
    let with = |authority| outlasts_the_proxies(Kind::Nginx, authority);
    tokio::join!(with(None), with(Some(&authority)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_outlasts_haproxy() {
    let authority = Authority::new().unwrap();
    let with = |authority| outlasts_the_proxies(Kind::Haproxy, authority);
    tokio::join!(with(None), with(Some(&authority)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_outlasts_a_pooling_proxy() {
    let authority = Authority::new().unwrap();
    let with = |authority| outlasts_the_proxies(Kind::Pooling, authority);
    tokio::join!(with(None), with(Some(&authority)));
}

#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// Returns whether a request that is no gRPC gets as far as the node, which answers with the status 415.
async fn reaches_the_node(proxy: &Proxy, mut client: ClientConfig) -> bool {
    client.alpn_protocols.clear();
    let socket = tokio::net::TcpStream::connect(&proxy.outer).await.unwrap();
    let connector = TlsConnector::from(Arc::new(client));
    let request = "POST /dchan.v1.Transport/Link HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";

    let asking = async {
        let mut socket = connector.connect("127.0.0.1".try_into().unwrap(), socket).await?;
        socket.write_all(request.as_bytes()).await?;
        let mut status = [0; 12];
        socket.read_exact(&mut status).await.map(|_| status)
    };
    soon("an answer", asking).await.is_ok_and(|status| &status == b"HTTP/1.1 415")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_passes_on_only_clients_with_the_certificate_of_a_node() {
    let authority = Authority::new().unwrap();
    let foreign = Authority::new().unwrap().issue(["127.0.0.1"]).unwrap();
    let stranger =
        Tls::from_pem(authority.certificate_pem(), foreign.certificate_pem(), foreign.key_pem());
    let stranger = stranger.unwrap();
    let viewer = authority.identity_pem(&authority.issue_for_viewer("dchan").unwrap());
    let viewer = Tls::from_identity_pem(viewer).unwrap();
    let any_host = authority.identity_pem(&authority.issue_for_any_host("dchan").unwrap());
    let any_host = Tls::from_identity_pem(any_host).unwrap();

    for kind in [Kind::Nginx, Kind::Haproxy] {
        let Some(proxy) = Proxy::start(kind, Some(&authority)).await else {
            continue;
        };
        let _node = proxy.node(&proxy).await;
        let member = proxy.tls.as_ref().unwrap().client(b"h2");
        let mut anonymous = member.clone();
        anonymous.client_auth_cert_resolver = Arc::new(NoCertificate);

        assert!(reaches_the_node(&proxy, member).await);
        assert!(reaches_the_node(&proxy, any_host.client(b"h2")).await);
        assert!(!reaches_the_node(&proxy, viewer.client(b"h2")).await);
        assert!(!reaches_the_node(&proxy, anonymous).await);
        assert!(!reaches_the_node(&proxy, stranger.client(b"h2")).await);
    }
}
