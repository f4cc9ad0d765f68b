//! A RabbitMQ server for one run.

use std::path::Path;

use tempfile::TempDir;
use tokio::process::Child;

use super::{command, free_port, free_ports, is_on_path};

const SERVER: &str = "rabbitmq-server";
/// Where Debian has it. What is on the PATH there runs as a service only.
const DEBIAN_SERVER_PATH: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
/// What tells Erlang where its nodes are. RabbitMQ does not start without it.
const PORT_MAPPER: &str = "epmd";

/// A server, or a cluster of them, with the data in a temporary directory.
pub(crate) struct RabbitMqServer {
    nodes: Vec<Child>,
    names: Child,
    names_port: u16,
    dir: TempDir,
}

impl RabbitMqServer {
    /// Which program is not there, if one is missing.
    pub(crate) fn lacks() -> Option<String> {
        let missing = [SERVER, PORT_MAPPER].into_iter().find(|program| !is_on_path(program))?;
        Some(format!("there is no {missing} on the PATH"))
    }

    /// Returns it and its address. It may not listen yet.
    pub(crate) fn start() -> anyhow::Result<(Self, String)> {
        let (dir, names_port) = (tempfile::tempdir()?, free_port()?);
        let mut names = command(PORT_MAPPER);
        let names = names
            .args(["-address", "127.0.0.1", "-port", &names_port.to_string()])
            .spawn()?;
        let mut server = Self { nodes: Vec::new(), names, names_port, dir };
        let at = server.add_node()?;
        Ok((server, at))
    }

    /// Starts a node, which joins the first one, and returns its address. It may not listen yet.
    pub(crate) fn add_node(&mut self) -> anyhow::Result<String> {
        let ([node_port, port], name) = (free_ports()?, format!("bench{}", self.nodes.len()));
        let dir = self.dir.path().join(&name);
        std::fs::create_dir(&dir)?;
        if !self.nodes.is_empty() {
            let join = format!(
                "cluster_formation.peer_discovery_backend = classic_config\n\
                 cluster_formation.classic_config.nodes.1 = bench0@localhost\n\
                 cluster_formation.classic_config.nodes.2 = {name}@localhost\n"
            );
            std::fs::write(dir.join("rabbitmq.conf"), join)?;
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
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", port.to_string())
            .env("RABBITMQ_DIST_PORT", node_port.to_string())
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "-kernel inet_dist_use_interface {127,0,0,1}",
            )
            .env("RABBITMQ_MNESIA_BASE", dir.join("data"))
            .env("RABBITMQ_LOG_BASE", dir.join("log"))
            // Settings of this machine are not for it.
            .env("RABBITMQ_CONF_ENV_FILE", dir.join("env.conf"))
            .env("RABBITMQ_CONFIG_FILE", dir.join("rabbitmq"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.join("plugins"));
        self.nodes.push(server.spawn()?);
        Ok(format!("amqp://127.0.0.1:{port}/%2f"))
    }

    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            node.kill().await?;
        }
        Ok(self.names.kill().await?)
    }
}
