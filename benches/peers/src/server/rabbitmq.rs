//! A RabbitMQ server for one run.

use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tokio::process::Child;

use super::{command, free_port, free_ports, is_on_path};

const SERVER: &str = "rabbitmq-server";
/// Where Debian has it. What is on the PATH there runs as a service only.
const DEBIAN_SERVER_PATH: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
/// What tells Erlang where its nodes are. RabbitMQ does not start without it.
const PORT_MAPPER: &str = "epmd";

/// RabbitMQ's manual advises more than the default of 32 if a queue has only one publisher, and has this in its example.
const UNCONFIRMED_PER_CHANNEL: u32 = 512;

/// The files for mutual TLS, with clients and between the nodes.
pub(crate) struct TlsFiles {
    pub(crate) ca: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// A server, or a cluster of them, with the data in a temporary directory.
pub(crate) struct RabbitMqServer {
    nodes: Vec<Child>,
    names: Child,
    names_port: u16,
    dir: TempDir,
    tls: Option<TlsFiles>,
}

impl RabbitMqServer {
    /// Which program is not there, if one is missing.
    pub(crate) fn lacks() -> Option<String> {
        let missing = [SERVER, PORT_MAPPER].into_iter().find(|program| !is_on_path(program))?;
        Some(format!("there is no {missing} on the PATH"))
    }

    /// Returns it and its address. It may not listen yet.
    pub(crate) fn start(tls: Option<TlsFiles>) -> anyhow::Result<(Self, String)> {
        let (dir, names_port) = (tempfile::tempdir()?, free_port()?);
        let mut names = command(PORT_MAPPER);
        let names = names
            .args(["-address", "127.0.0.1", "-port", &names_port.to_string()])
            .spawn()?;
        let mut server = Self { nodes: Vec::new(), names, names_port, dir, tls };
        let at = server.add_node()?;
        Ok((server, at))
    }

    /// Starts a node, which joins the first one, and returns its address. It may not listen yet.
    pub(crate) fn add_node(&mut self) -> anyhow::Result<String> {
        let ([node_port, port], name) = (free_ports()?, format!("bench{}", self.nodes.len()));
        let dir = self.dir.path().join(&name);
        std::fs::create_dir(&dir)?;
        std::fs::write(dir.join("rabbitmq.conf"), self.config(&name, port))?;

        let mut erlang_options = "-kernel inet_dist_use_interface {127,0,0,1}".to_owned();
        if let Some(files) = &self.tls {
            let file = dir.join("distribution.conf");
            std::fs::write(&file, files.distribution_config())?;
            erlang_options +=
                &format!(" -proto_dist inet_tls -ssl_dist_optfile {}", file.display());
        }

        let program = if Path::new(DEBIAN_SERVER_PATH).is_file() {
            DEBIAN_SERVER_PATH
        } else {
            SERVER
        };
        let mut server = command(program);
        server
            .arg("-noinput")
            // Not in a process of its own, which would outlive the shell that waits for it.
            .env("RABBITMQ_ALLOW_INPUT", "1")
            // The nodes share the cookie in this directory.
            .env("HOME", self.dir.path())
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", self.names_port.to_string())
            .env("RABBITMQ_NODENAME", format!("{name}@localhost"))
            .env("RABBITMQ_DIST_PORT", node_port.to_string())
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", erlang_options)
            .env("RABBITMQ_MNESIA_BASE", dir.join("data"))
            .env("RABBITMQ_LOG_BASE", dir.join("log"))
            .env("ERL_CRASH_DUMP", dir.join("crash.dump"))
            // Settings of this machine are not for it.
            .env("RABBITMQ_CONF_ENV_FILE", dir.join("env.conf"))
            .env("RABBITMQ_CONFIG_FILE", dir.join("rabbitmq"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.join("plugins"));
        self.nodes.push(server.spawn()?);

        let scheme = if self.tls.is_some() { "amqps" } else { "amqp" };
        Ok(format!("{scheme}://127.0.0.1:{port}/%2f"))
    }

    /// Returns the configuration of the next node.
    fn config(&self, name: &str, port: u16) -> String {
        let mut config = format!("quorum_queue.commands_soft_limit = {UNCONFIRMED_PER_CHANNEL}\n");
        config += &match &self.tls {
            Some(files) => files.listener_config(port),
            None => format!("listeners.tcp.1 = 127.0.0.1:{port}\n"),
        };

        if !self.nodes.is_empty() {
            config += &format!(
                "cluster_formation.peer_discovery_backend = classic_config\n\
                 cluster_formation.classic_config.nodes.1 = bench0@localhost\n\
                 cluster_formation.classic_config.nodes.2 = {name}@localhost\n"
            );
        }
        config
    }

    /// Returns the id of the first node's process.
    #[allow(dead_code, reason = "only one of the two programs with this module needs it")]
    pub(crate) fn first_process(&self) -> anyhow::Result<u32> {
        let id = self.nodes.first().and_then(Child::id);
        id.ok_or_else(|| anyhow::anyhow!("the first node has ended"))
    }

    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            node.kill().await?;
        }
        Ok(self.names.kill().await?)
    }
}

impl TlsFiles {
    fn listener_config(&self, port: u16) -> String {
        format!(
            "listeners.tcp = none\n\
             listeners.ssl.1 = 127.0.0.1:{port}\n\
             ssl_options.cacertfile = {}\n\
             ssl_options.certfile = {}\n\
             ssl_options.keyfile = {}\n\
             ssl_options.verify = verify_peer\n\
             ssl_options.fail_if_no_peer_cert = true\n",
            self.ca.display(),
            self.certificate.display(),
            self.key.display()
        )
    }

    /// Returns the options for the connections between the nodes, as a term of Erlang.
    fn distribution_config(&self) -> String {
        let Self { ca, certificate, key } = self;
        let both = format!(
            "{{cacertfile, {ca:?}}}, {{certfile, {certificate:?}}}, {{keyfile, {key:?}}}, {{verify, verify_peer}}"
        );
        format!("[{{server, [{both}, {{fail_if_no_peer_cert, true}}]}}, {{client, [{both}]}}].\n")
    }
}
