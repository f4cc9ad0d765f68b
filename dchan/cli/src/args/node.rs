//! The node options, which every command that joins a cluster accepts.

use std::{path::PathBuf, time::Duration};

use anyhow::anyhow;
use clap::{ValueEnum, builder::EnumValueParser};
use dchan::{
    Addr,
    core::internal::secrets,
    tls::{Tls, TlsError},
};
use dchan_core::internal::quoted;

use super::{
    addr::{AddrList, trimmed},
    path::{path, unwrapped},
    variables::{Unwrapped, warn_if_wrapped},
};
use crate::exit::{Exit, Failure};

/// The name of the cluster if none is given.
pub(crate) const DEFAULT_CLUSTER: &str = "dchan";
/// The address of a node that is started without options, and the founder that other commands join by default.
const DEFAULT_NODE: &str = "127.0.0.1:7001";
/// The default address of all other nodes: a free port.
const ANY_PORT: &str = "127.0.0.1:0";
/// The longest round-trip time for which the timeouts of Raft are in their ranges.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(45);

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Node options")]
pub(crate) struct NodeArgs {
    /// The address to listen on; port 0 picks a free port [default: 127.0.0.1:0, or 127.0.0.1:7001 for a bare
    /// `dchan node`; see also --identity]
    #[arg(long, env = "DCHAN_LISTEN", value_name = "HOST:PORT", value_parser = trimmed)]
    listen: Option<Addr>,
    /// The addresses of the founders (Raft voters); use the same list on every node [default: 127.0.0.1:7001]
    ///
    /// A node is a founder if its address (`--advertise`, or else `--listen`) is in the list. A new cluster forms only
    /// when all founders are running. Every other node joins as a non-voter.
    #[arg(
        long,
        visible_alias = "founders",
        env = "DCHAN_PEERS",
        value_name = "HOST:PORT,…",
        value_parser = AddrList::parse
    )]
    peers: Vec<AddrList>,
    /// The name of the cluster
    #[arg(long, env = "DCHAN_CLUSTER", value_name = "NAME", default_value = DEFAULT_CLUSTER, value_parser = cluster_name)]
    pub(crate) cluster: String,
    /// The address at which other nodes reach this node, if it differs from --listen
    #[arg(long, env = "DCHAN_ADVERTISE", value_name = "HOST:PORT", value_parser = trimmed)]
    advertise: Option<Addr>,
    /// This node's address belongs to a proxy or a tunnel, whose restart must not count as the end of this process
    ///
    /// In return, the jobs of this node wait for 30 s after it is killed.
    #[arg(long, env = "DCHAN_PROXIED", value_parser = clap::builder::FalseyValueParser::new())]
    proxied: bool,
    /// The data directory, for the node's identity, Raft log and queues [default: none (in memory), or
    /// ~/.local/state/dchan/CLUSTER for a bare `dchan node`]
    #[arg(long, env = "DCHAN_DATA", value_name = "DIR", value_parser = path())]
    pub(crate) data: Option<PathBuf>,
    /// The longest round-trip time between founders, such as 300ms; set it on all nodes if it exceeds 75ms
    ///
    /// The timeouts of leader elections and membership requests grow in proportion.
    #[arg(long, env = "DCHAN_ROUND_TRIP", value_name = "TIME", value_parser = round_trip)]
    round_trip: Option<Duration>,
    /// The name of this node in `dchan top`, `dchan list` and the dashboard [default: HOST/dchan]
    #[arg(long = "name", env = "DCHAN_NAME", value_name = "NAME", value_parser = node_name)]
    node_name: Option<String>,
    /// Tag this node; `dchan list` shows tags, and senders can select receivers by them. May be repeated
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = super::tag::parse_own)]
    tags: Vec<(String, String)>,
    /// The transport, which must be the same on all nodes
    #[arg(long, env = "DCHAN_TRANSPORT", value_name = "NAME", default_value = "grpc", value_parser = Unwrapped(EnumValueParser::<Transport>::new()))]
    transport: Transport,
    #[command(flatten)]
    certificate: CertificateArgs,
    /// Allow non-loopback addresses without TLS. Anyone who can reach the node can then read and send all messages
    #[arg(long, conflicts_with_all = ["ca", "identity"])]
    insecure: bool,
    /// Set by the commands that send or receive broadcasts.
    #[arg(skip)]
    pub(crate) broadcasts: dchan::Broadcasts,
    /// Set for the commands that give up if they cannot join the cluster.
    #[arg(skip)]
    pub(crate) join_timeout: Option<Duration>,
}

/// The transports to choose from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Transport {
    /// gRPC, with one stream per pair of nodes
    Grpc,
    /// QUIC, with one connection per pair of nodes and one stream per channel
    #[cfg(feature = "quic")]
    Quic,
}

#[derive(Debug, clap::Args)]
struct CertificateArgs {
    /// One file for mutual TLS, from `dchan certs issue --any-host`, instead of --ca, --cert and --key
    ///
    /// Without --listen, the node then listens at the address by which it reaches the founders. `dchan node` with
    /// --data first looks for this machine in --peers, and is a founder if it is there. The node reloads the file when
    /// it changes.
    #[arg(long, env = "DCHAN_IDENTITY", value_name = "FILE", value_parser = path(), conflicts_with_all = ["ca", "cert", "key"])]
    identity: Option<PathBuf>,
    /// The cluster's CA certificate, for mutual TLS; peers without a certificate from this CA are rejected
    #[arg(long, env = "DCHAN_CA", value_name = "FILE", value_parser = path(), requires_all = ["cert", "key"])]
    ca: Option<PathBuf>,
    /// This node's certificate, which must be valid for the host that the node advertises
    #[arg(long, env = "DCHAN_CERT", value_name = "FILE", value_parser = path(), requires = "ca")]
    cert: Option<PathBuf>,
    /// The private key of this node's certificate
    ///
    /// `dchan certs` creates all three files. The node reloads them when they change.
    #[arg(long, env = "DCHAN_KEY", value_name = "FILE", value_parser = path(), requires = "ca")]
    key: Option<PathBuf>,
}

impl CertificateArgs {
    /// Reads the files. `None` if the options are not given.
    fn read(&self) -> Result<Option<Tls>, TlsError> {
        if let Some(identity) = &self.identity {
            return Tls::from_identity_file(identity).map(Some);
        }

        // clap accepts only all three or none.
        let Self { ca: Some(ca), cert: Some(cert), key: Some(key), .. } = self else {
            return Ok(None);
        };
        Tls::from_files(ca, cert, key).map(Some)
    }
}

impl NodeArgs {
    /// Makes `dchan node` listen at the [default address](DEFAULT_NODE), if neither an address of the node nor a
    /// founder is given.
    pub(crate) fn or_default_node(mut self) -> Self {
        if self.has_no_addrs() {
            self.listen = Some(constant_addr(DEFAULT_NODE));
        }
        self
    }

    /// Whether neither an address of the node nor a founder is given.
    pub(crate) fn has_no_addrs(&self) -> bool {
        self.listen.is_none() && self.advertise.is_none() && self.peers.is_empty()
    }

    /// Whether the node at the [default address](DEFAULT_NODE) is the only founder. That may be this node itself.
    pub(crate) fn joins_default_node(&self) -> bool {
        self.founders() == [constant_addr(DEFAULT_NODE)]
    }

    /// The address to listen at, where port 0 stands for any free port. Default: port 0 on loopback.
    pub(crate) fn listen(&self) -> Addr {
        self.listen.clone().unwrap_or_else(|| constant_addr(ANY_PORT))
    }

    /// The value of `--transport`.
    pub(crate) fn transport_name(&self) -> &'static str {
        match self.transport {
            Transport::Grpc => "grpc",
            #[cfg(feature = "quic")]
            Transport::Quic => "quic",
        }
    }

    /// The founders of the cluster: only the [default address](DEFAULT_NODE) if none are given.
    pub(crate) fn founders(&self) -> Vec<Addr> {
        if self.peers.is_empty() {
            return vec![constant_addr(DEFAULT_NODE)];
        }
        self.peers.iter().flat_map(|list| list.0.clone()).collect()
    }

    /// Whether the node's address is among the founders, in the same spelling. `false` can also mean a founder that is
    /// listed in another spelling.
    pub(crate) fn is_founder(&self) -> bool {
        self.founders().contains(&self.addr())
    }

    /// The address at which other nodes reach this one, where port 0 stands for any free port.
    pub(crate) fn addr(&self) -> Addr {
        self.advertise.clone().unwrap_or_else(|| self.listen())
    }

    /// Makes the node listen at a free port of the host that it would advertise.
    pub(crate) fn take_free_port(&mut self) {
        // With an identity, the node finds its own address. The advertised host may not be on this machine.
        let has_identity = self.certificate.identity.is_some();
        let has_own_addr = self.listen.is_some() || self.advertise.is_some();

        self.listen = if has_own_addr && !has_identity {
            Some(self.addr().with_port(0))
        } else {
            None
        };
        self.advertise = None;
        self.proxied = false;
    }

    /// Whether the node listens at the address by which it reaches the founders.
    pub(crate) fn finds_own_addr(&self) -> bool {
        self.listen.is_none() && self.certificate.identity.is_some()
    }

    /// Returns the [builder](Self::builder) of `dchan node`. No other command looks for its machine among the founders,
    /// because it would take the address of the founder that runs there.
    pub(crate) fn plain_node_builder(&self) -> Result<dchan::Builder, Failure> {
        let mut builder = self.builder()?;

        // A node can look for its machine among the founders only if it has a data directory.
        if self.data.is_some() {
            builder = builder.join_unless_founder();
        }
        Ok(builder)
    }

    /// Returns the builder of the node. Fails if a founder is on another machine and both `--listen` and `--identity`
    /// are missing, or if a certificate cannot be read. All other settings are checked when the node starts.
    pub(crate) fn builder(&self) -> Result<dchan::Builder, Failure> {
        let mut builder = self.builder_with_addrs()?.cluster(&self.cluster);
        builder = builder.config(|config| config.broadcasts = self.broadcasts);
        if let Some(addr) = &self.advertise {
            builder = builder.advertise(addr);
        }
        if self.proxied {
            builder = builder.proxied();
        }
        if let Some(dir) = &self.data {
            builder = builder.data_dir(dir);
        }
        if let Some(round_trip) = self.round_trip {
            builder = builder.round_trip(round_trip);
        }
        if let Some(name) = &self.node_name {
            builder = builder.name(name);
        }
        for (key, value) in &self.tags {
            builder = builder.tag(key, value);
        }

        builder = match self.transport {
            Transport::Grpc => builder.grpc(),
            #[cfg(feature = "quic")]
            Transport::Quic => builder.quic(),
        };

        let tls = self.certificate.read().map_err(|error| tls_failure(error, &self.certificate))?;
        if let Some(tls) = tls {
            builder = builder.tls(tls);
        }
        if self.insecure {
            builder = builder.insecure();
        }

        Ok(builder)
    }

    /// Returns a builder that has the listen address, the founders and the role of the node.
    fn builder_with_addrs(&self) -> Result<dchan::Builder, Failure> {
        let founders = self.founders();

        if self.finds_own_addr() {
            let mut builder = dchan::Node::builder_for(&founders);
            // The node is a founder if it advertises the address of one.
            if self.advertise.is_some() {
                builder = builder.join_unless_founder();
            }
            return Ok(builder);
        }

        // The default address is on loopback, which a founder on another machine cannot reach.
        if self.listen.is_none()
            && let Some(peer) = founders.iter().find(|peer| !peer.is_loopback())
        {
            let error = anyhow!(
                "--listen is missing: {peer} is on another machine, so give the address of this machine at which \
                 it can reach this node, as --listen HOST:0"
            );
            return Err(Failure::new(Exit::Usage, error));
        }

        Ok(dchan::Node::builder(self.listen()).peers(&founders).join_unless_founder())
    }
}

/// Chooses the exit code for certificates that cannot be used, by whether a restart may help.
fn tls_failure(error: TlsError, files: &CertificateArgs) -> Failure {
    let exit = match error {
        // Files that are being renewed may not fit each other for a moment.
        TlsError::Unusable { .. } => Exit::Start,
        _ => Exit::Usage,
    };
    if matches!(error, TlsError::Read { .. }) {
        return Failure::new(exit, error);
    }

    // The other errors do not know their files.
    let paths = [&files.identity, &files.ca, &files.cert, &files.key].into_iter().flatten();
    let paths: Vec<_> = paths.map(|path| quoted(path.display())).collect();
    Failure::new(
        exit,
        anyhow::Error::new(error).context(format!("cannot use {}", paths.join(", "))),
    )
}

/// Parses the name of a cluster.
pub(crate) fn cluster_name(text: &str) -> Result<String, &'static str> {
    if secrets::is_key(text) {
        return Err("expected a name, and not the content of a file");
    }
    if !(1..=255).contains(&text.len()) {
        return Err("expected a name of 1 to 255 bytes");
    }

    // Stray whitespace or quotes only cause a warning. Running nodes may have this very name, and would refuse a node that
    // has corrected it.
    warn_if_wrapped("cluster", text);
    Ok(text.into())
}

/// Parses the value of `--name`.
fn node_name(text: &str) -> Result<String, String> {
    if secrets::is_key(text) {
        return Err("expected a name, and not the content of a file".into());
    }

    let name = unwrapped(text);
    dchan::internal::check_node_name(name).map_err(|error| error.to_string())?;
    Ok(name.into())
}

/// Parses the value of `--round-trip`.
fn round_trip(text: &str) -> Result<Duration, String> {
    let time = dchan::internal::duration(unwrapped(text))?;
    if time > MAX_ROUND_TRIP {
        return Err(format!(
            "expected at most {MAX_ROUND_TRIP:?}, such as 300ms: a number without a unit is in seconds"
        ));
    }

    Ok(time)
}

/// Parses [`DEFAULT_NODE`] or [`ANY_PORT`].
#[expect(clippy::expect_used, reason = "a test parses them")]
fn constant_addr(known: &str) -> Addr {
    known.parse().expect("an address")
}
