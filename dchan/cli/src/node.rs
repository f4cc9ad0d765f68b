//! Runs `dchan node`, and starts and stops the node of every other command.
//!
//! - A *founder* is a node that votes in Raft. The other nodes find the cluster at the founders' addresses (`--peers`).
//! - A *viewer* is the node of a command that inspects or administers the cluster, such as `list`, `top` or `jobs`.
//! - A node *needs a restart* after a fault that only a restart mends, such as a disk error. Its open channels may
//!   still work. It is *cut off for good* if it also has no quorum.

use std::{path::PathBuf, time::Duration};

use anyhow::anyhow;
use dchan::{
    Addr, Builder, Health, Node, ShutdownError, StartError,
    core::{
        ErrorKind,
        internal::{DNS_LOOKUP, files::create_dir},
    },
    overview::SHOWS_TAG,
    raft::{
        DataDirError, FounderError, MissingFounders, NewError, QuorumLoss, RaftConfig, StartStatus,
    },
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, info, warn};

use crate::{
    args::{HttpArgs, NodeArgs, PlainNodeArgs, ProxyArgs, http_token},
    exit::{Exit, Failure},
    log::TARGET,
    state_dir,
    stop::Stop,
    wait_report::report_while_waiting,
};

/// How often the node's health is checked.
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);

/// What a command that only observes the cluster says if it finds no quorum.
pub(crate) const NO_LEADER: &str = "no-leader: the cluster has no leader with a quorum of founders, or this command cannot reach it";

/// After this many of the longest election timeouts, a command that only observes the cluster starts without a quorum. A
/// normal election takes about two.
const ELECTION_TIMEOUTS_TO_WAIT: u32 = 4;

/// The variable with the token of the HTTP API. There is no option for it, as all users can read a command line.
pub(crate) const HTTP_TOKEN: &str = "DCHAN_HTTP_TOKEN";

/// Runs `dchan node`.
pub(crate) async fn run(command: PlainNodeArgs, stop: Stop) -> Result<Exit, Failure> {
    let PlainNodeArgs { http, max_memory, proxy, node: given } = command;
    let default_dir = state_dir::default_dir(&given.cluster);
    let args = with_defaults(given, default_dir);

    let mut builder = args.plain_node_builder()?;
    if let Some(limit) = max_memory {
        builder = builder.max_memory(limit.0);
    }

    let node = start_serving(builder, http.as_ref(), proxy, &args, &stop).await?;
    match &args.data {
        Some(data) => info!(target: TARGET, addr = %node.addr(), data = %data.display(), "ready"),
        None => info!(target: TARGET, addr = %node.addr(), "ready"),
    }

    let done = tokio::select! {
        () = stop.requested() => Ok(Exit::Done),
        // Other commands go on while their node needs a restart, for the sake of their channels. This one has none.
        failure = wait_for_health(&node, |health| health.needs_restart) => Err(failure),
    };
    shut_down(node).await;
    done
}

/// Completes the arguments of `dchan node`: without addresses, the node founds a cluster at the default address. In
/// this case also creates `dir` for its data, unless the user names another directory.
fn with_defaults(args: NodeArgs, dir: Option<PathBuf>) -> NodeArgs {
    if !args.has_no_addrs() {
        return args;
    }

    let mut args = args.or_default_node();
    if args.data.is_none()
        && let Some(dir) = dir
    {
        match create_dir(&dir) {
            Ok(()) => args.data = Some(dir),
            Err(error) => {
                let dir = dir.display();
                warn!(
                    target: TARGET,
                    "cannot make {dir}: {error}. Nodes that join this one must be started anew after it is; --data \
                     names another directory"
                );
            }
        }
    }
    args
}

/// Waits until the node cannot recover by itself. The command then ends, so that a supervisor can start another
/// process. A node that needs a restart goes on for as long as it has a cluster, because its channels still work.
pub(crate) async fn wait_until_broken(node: &Node) -> Failure {
    wait_for_health(node, |health| !health.live || health.is_cut_off_for_good()).await
}

/// Stops `send` or `push` as a signal would, once its node is cut off for good. The command then prints its summary,
/// and ends with `Exit::Broken`. Watches until the result is dropped.
pub(crate) fn give_up_when_cut_off(node: &Node, stop: &Stop) -> AbortOnDropHandle<()> {
    let node = node.clone();
    let stop = stop.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let failure = wait_for_health(&node, Health::is_cut_off_for_good).await;
        error!(target: TARGET, "{}", failure.error);
        stop.give_up();
    }))
}

/// Waits until the node's health satisfies `is_broken`, and returns the failure that describes it.
async fn wait_for_health(node: &Node, is_broken: impl Fn(&Health) -> bool) -> Failure {
    loop {
        let health = node.health();
        if is_broken(&health) {
            return Failure::new(Exit::Broken, anyhow!("the node is {health}"));
        }
        sleep(HEALTH_INTERVAL).await;
    }
}

/// Whether a leader with a quorum has registered the node, and has answered it recently.
pub(crate) fn has_quorum(node: &Node) -> bool {
    node.health().ready
}

/// Adds the reasons from the node's health to `what`, a text that says what cannot be done yet.
pub(crate) fn not_ready(node: &Node, what: &str) -> String {
    let reasons: Vec<_> = node.health().reasons.iter().map(ToString::to_string).collect();
    if reasons.is_empty() {
        what.into()
    } else {
        format!("{what}: {}", reasons.join(", "))
    }
}

/// Starts the node of a command, and logs what it waits for.
pub(crate) async fn start(args: &NodeArgs, stop: &Stop) -> Result<Node, Failure> {
    start_built(args.builder()?, args, stop).await
}

/// Like [`start`], for a command that has the option `--http`.
pub(crate) async fn start_with_http(
    args: &NodeArgs,
    http: &HttpArgs,
    stop: &Stop,
) -> Result<Node, Failure> {
    start_serving(args.builder()?, http.addr.as_ref(), http.proxy, args, stop).await
}

/// Like [`start_built`], and serves HTTP if there is an address for that.
async fn start_serving(
    mut builder: Builder,
    http: Option<&Addr>,
    proxy: ProxyArgs,
    args: &NodeArgs,
    stop: &Stop,
) -> Result<Node, Failure> {
    let Some(http) = http else {
        if proxy.http_only.is_some() {
            warn!(target: TARGET, "--http-only (DCHAN_HTTP_ONLY) has no effect without --http");
        }
        return start_built(builder, args, stop).await;
    };

    builder = builder.http(http);
    if let Some(token) = http_token() {
        builder = builder.http_token(token);
    }
    if proxy.http_behind_proxy {
        builder = builder.http_behind_proxy();
    }
    if let Some(only) = proxy.http_only {
        builder = builder.http_only(only);
    }
    if let Some(connections) = proxy.http_connections {
        builder = builder.http_connections(connections);
    }

    let node = start_built(builder, args, stop).await?;
    if let Some(http) = node.http_addr() {
        info!(target: TARGET, addr = %http, "answers over HTTP");
    }
    Ok(node)
}

/// Like [`start`], for a command that only observes the cluster.
pub(crate) async fn start_viewer(args: &NodeArgs, stop: &Stop) -> Result<Node, Failure> {
    start_built(viewer_builder(args)?, args, stop).await
}

/// Returns the builder for a command that only observes the cluster. Its tag hides the node from other observers,
/// and it starts even if the cluster has no quorum.
pub(crate) fn viewer_builder(args: &NodeArgs) -> Result<Builder, Failure> {
    let builder = args.builder()?.tag(SHOWS_TAG, "cluster").raft(|raft: &mut RaftConfig| {
        raft.start_without_quorum_after = Some(raft.times.election_max * ELECTION_TIMEOUTS_TO_WAIT);
    });
    Ok(builder)
}

/// Like [`start`], with a `builder` that was already configured from `args`.
pub(crate) async fn start_built(
    builder: Builder,
    args: &NodeArgs,
    stop: &Stop,
) -> Result<Node, Failure> {
    let (sender, status) = watch::channel(StartStatus::default());
    let starting = builder.report_start(sender).start();
    let starting = report_while_waiting(starting, || startup_wait(args, &status.borrow()));
    let starting = stop.unless_stopped(starting);
    let Some(limit) = args.join_timeout else {
        return starting.await?.map_err(start_failure);
    };

    let Ok(started) = timeout(limit, starting).await else {
        let wait = startup_wait(args, &status.borrow());
        let error = anyhow!(
            "gave up joining the cluster after {limit:?}, and nothing has changed; --timeout sets another limit. Its \
             last state: {wait}"
        );
        return Err(Failure::new(Exit::Start, error));
    };
    started?.map_err(start_failure)
}

/// Describes what a starting node with this status is waiting for.
fn startup_wait(args: &NodeArgs, status: &StartStatus) -> String {
    let founders = join_addrs(&args.founders());
    let specific = match status {
        StartStatus::Connecting | StartStatus::Started => Some(format!("waits for {founders}")),
        // The line need not mention lost data, because that is logged as an error, which the user sees in any case.
        StartStatus::Registering | StartStatus::NoQuorum(QuorumLoss::DataLost { .. }) => {
            Some(format!("waits for a majority of the founders: {founders}"))
        }
        StartStatus::FoundersMissing(missing) => {
            no_node_answers(args, missing, ": founding waits for all founders")
        }
        // This node has been in the cluster before, so its role is not in doubt.
        StartStatus::Rejoining(missing) if !args.joins_default_node() => {
            no_node_answers(args, missing, "")
        }
        StartStatus::NoCluster(missing) | StartStatus::Rejoining(missing) => {
            no_node_answers(args, missing, hint_for_joining(args))
        }
        _ => None,
    };
    specific.unwrap_or_else(|| format!("waits for the cluster: {status}"))
}

/// Names the founders that are unreachable, with a hint. Returns `None` if there are none, or if the user needs the full
/// error, because starting a node would not help.
fn no_node_answers(args: &NodeArgs, missing: &MissingFounders, hint: &str) -> Option<String> {
    let mut unreachable = args.founders();
    unreachable.retain(|addr| matches!(missing.get(addr), Some(FounderError::Unreachable(_))));
    if unreachable.is_empty() || missing.values().any(has_other_cause) {
        return None;
    }

    // TCP and UDP ports are independent, so a node with the other transport looks like no node at all.
    let transport = args.transport_name();
    let addrs = join_addrs(&unreachable);
    Some(format!(
        "no node answers at {addrs} yet{hint}. If a node runs there, it may have another transport than this one \
         (--transport {transport})"
    ))
}

/// Returns the likely remedy if a node that is no founder finds none.
fn hint_for_joining(args: &NodeArgs) -> &'static str {
    if args.joins_default_node() {
        ": `dchan node` starts one"
    } else if args.data.is_some() {
        ": this node is not in the list of founders, so it only joins. If it is a `dchan node` that is listed by a public \
         or mapped address, give it that address with --advertise"
    } else if args.finds_own_addr() {
        ": a founder is a `dchan node` with --data"
    } else {
        ""
    }
}

/// Returns whether the founder may well be running, because the error comes from the clocks, a DNS lookup or a proxy.
fn has_other_cause(error: &FounderError) -> bool {
    matches!(error, FounderError::CertificateNotYetValid(_))
        || [DNS_LOOKUP, "HTTP status"]
            .iter()
            .any(|cause| error.to_string().contains(cause))
}

/// Whether a restart is useless: the error persists until an operator changes the settings or the files.
fn needs_operator(error: &StartError) -> bool {
    match error {
        StartError::Addr { .. }
        | StartError::Node(dchan::core::StartError::Config(_))
        | StartError::SharedName { .. }
        | StartError::Certificate { .. }
        | StartError::CertificateCluster { .. } => true,
        StartError::DataDir(error) | StartError::Raft(NewError::DataDir(error)) => matches!(
            error,
            DataDirError::Damaged { .. }
                | DataDirError::Newer { .. }
                | DataDirError::OtherDatabase { .. }
                | DataDirError::OtherUser { .. }
        ),
        _ => false,
    }
}

fn join_addrs(all: &[Addr]) -> String {
    all.iter().map(Addr::as_str).collect::<Vec<_>>().join(", ")
}

/// The failure to report for a node that did not start. Its text names command line options instead of methods.
fn start_failure(error: StartError) -> Failure {
    let (exit, error) = match error {
        error if needs_operator(&error) => (Exit::Usage, error.into()),
        StartError::Config(error) => (Exit::Usage, name_option(&error.to_string())),
        StartError::Raft(NewError::Config(error)) => (Exit::Usage, name_option(&error.to_string())),
        StartError::HttpToken { reason } => (Exit::Usage, anyhow!("{HTTP_TOKEN}: {reason}")),
        StartError::Unprotected { addr } => {
            let error = anyhow!(
                "{addr} is not a loopback address, and the node has no certificate: give it one with --identity, or \
                 with --ca, --cert and --key (`dchan certs init` and `dchan certs issue` make them), or do without \
                 any proof with --insecure"
            );
            (Exit::Start, error)
        }
        StartError::Node(dchan::core::StartError::Listen(error))
            if error.kind == ErrorKind::InUse =>
        {
            let error = anyhow!(
                "{} is in use by another process. If that is a node, then this one can join it at a free port, with \
                 --listen {}; otherwise take another port for both --listen and --peers",
                error.peer,
                error.peer.with_port(0)
            );
            (Exit::Start, error)
        }
        error => (Exit::Start, error.into()),
    };
    Failure::new(exit, error)
}

/// Rewords an error that begins with the name of a setting, so that it names the option for that setting.
fn name_option(error: &str) -> anyhow::Error {
    match error.split_once(' ') {
        Some(("listen" | "advertise" | "peers", _)) => anyhow!("--{error}"),
        Some(("founders", rest)) => anyhow!("the number of --peers {rest}"),
        _ => anyhow!("{error}"),
    }
}

/// Shuts the node down gracefully, and logs a warning if that fails, as when messages that came over HTTP were lost.
pub(crate) async fn shut_down(node: Node) {
    if let Err(error) = node.shutdown().await {
        warn_of_shutdown(error);
    }
}

/// Like [`shut_down`], for a command that prints its lost messages in a ledger.
pub(crate) async fn shut_down_sender(node: Node) {
    match node.shutdown().await {
        Ok(()) | Err(ShutdownError::Astray { .. }) => {}
        Err(error) => warn_of_shutdown(error),
    }
}

fn warn_of_shutdown(error: ShutdownError) {
    let error = anyhow::Error::from(error);
    warn!(target: TARGET, "{error:#}");
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Args, Command};

    fn node(args: &[&str]) -> NodeArgs {
        match Args::parse_from(["dchan", "node"].iter().chain(args)).command {
            Command::Node(args) => args.node,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_the_first_node_of_a_machine_has_a_directory_by_itself() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("state/dchan");
        let data = |args, dir: &PathBuf| with_defaults(node(args), Some(dir.clone())).data;
        assert_eq!(data(&["--listen", "127.0.0.1:0"], &dir), None);
        assert_eq!(data(&["--peers", "127.0.0.1:1"], &dir), None);
        assert!(!dir.exists());
        assert_eq!(data(&["--data", "own"], &dir), Some("own".into()));
        assert_eq!(data(&[], &dir).as_ref(), Some(&dir));
        assert!(dir.is_dir());
        // The node starts even if no directory can be made.
        std::fs::write(home.path().join("file"), "").unwrap();
        assert_eq!(data(&[], &home.path().join("file/dchan")), None);
    }

    #[test]
    fn only_unreachable_founders_are_named() {
        let peers = "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3";
        let args = node(&["--listen", "127.0.0.1:1", "--peers", peers]);
        let said = |status| startup_wait(&args, &status);
        let addr = |port: u16| format!("127.0.0.1:{port}").parse::<Addr>().unwrap();
        let missing = |second, third| {
            StartStatus::FoundersMissing([(addr(2), second), (addr(3), third)].into())
        };
        let down = || FounderError::Unreachable("down".into());
        let text = said(missing(down(), down()));
        assert!(text.starts_with("no node answers at 127.0.0.1:2, 127.0.0.1:3 yet"), "{text}");
        let text = said(missing(FounderError::Other("broken".into()), down()));
        assert!(text.starts_with("no node answers at 127.0.0.1:3 yet"), "{text}");
        assert_eq!(
            said(missing(FounderError::CertificateNotYetValid("early".into()), down())),
            "waits for the cluster: founders are missing: 127.0.0.1:2 (early), 127.0.0.1:3 (down)"
        );
        let unresolved = FounderError::Unreachable(format!("{DNS_LOOKUP} has failed"));
        assert!(said(missing(unresolved, down())).contains("DNS lookup has failed"));
        let refused =
            StartStatus::SettingsConflict { founder: addr(2), reason: "cluster name".into() };
        assert_eq!(said(refused), "waits for the cluster: 127.0.0.1:2: cluster name");
        let loss = QuorumLoss::FoundersDown;
        assert_eq!(
            said(StartStatus::NoQuorum(loss.clone())),
            format!("waits for the cluster: {loss}")
        );
        assert_eq!(
            said(StartStatus::Connecting),
            "waits for 127.0.0.1:1, 127.0.0.1:2, 127.0.0.1:3"
        );
    }

    #[tokio::test]
    async fn a_stopped_node_is_broken() {
        let node = Node::builder("127.0.0.1:0").start().await.unwrap();
        assert!(
            tokio::time::timeout(HEALTH_INTERVAL / 10, wait_until_broken(&node))
                .await
                .is_err()
        );
        node.clone().shutdown().await.unwrap();
        assert_eq!(wait_until_broken(&node).await.exit, Exit::Broken);
    }
}
