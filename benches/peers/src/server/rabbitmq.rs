//! A RabbitMQ server for one run.

use std::path::Path;

use tempfile::TempDir;
use tokio::process::Child;

use super::{command, free_port, is_on_path};

const SERVER: &str = "rabbitmq-server";
/// Where Debian has it. What is on the PATH there runs as a service only.
const DEBIAN_SERVER_PATH: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
/// What tells Erlang where its nodes are. RabbitMQ does not start without it.
const PORT_MAPPER: &str = "epmd";

/// A server with its data in a temporary directory.
pub(crate) struct RabbitMqServer {
    server: Child,
    names: Child,
    _dir: TempDir,
}

impl RabbitMqServer {
    /// Which program is not there, if one is missing.
    pub(crate) fn lacks() -> Option<String> {
        let missing = [SERVER, PORT_MAPPER].into_iter().find(|program| !is_on_path(program))?;
        Some(format!("there is no {missing} on the PATH"))
    }

    /// Returns it and its address. It may not listen yet.
    pub(crate) fn start() -> anyhow::Result<(Self, String)> {
        let dir = tempfile::tempdir()?;
        let [names_port, node_port, port] = [free_port()?, free_port()?, free_port()?];
        let mut names = command(PORT_MAPPER);
        names.args(["-address", "127.0.0.1", "-port", &names_port.to_string()]);
        let program =
            if Path::new(DEBIAN_SERVER_PATH).is_file() { DEBIAN_SERVER_PATH } else { SERVER };
        let mut server = command(program);
        server
            .arg("-noinput")
            // Not in a process of its own, which would outlive the shell that waits for it.
            .env("RABBITMQ_ALLOW_INPUT", "1")
            .env("HOME", dir.path())
            .env("ERL_EPMD_PORT", names_port.to_string())
            .env("RABBITMQ_NODENAME", "bench@localhost")
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", port.to_string())
            .env("RABBITMQ_DIST_PORT", node_port.to_string())
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "-kernel inet_dist_use_interface {127,0,0,1}",
            )
            .env("RABBITMQ_MNESIA_BASE", dir.path().join("data"))
            .env("RABBITMQ_LOG_BASE", dir.path().join("log"))
            // None of these exists: settings of this machine are not for it.
            .env("RABBITMQ_CONF_ENV_FILE", dir.path().join("env.conf"))
            .env("RABBITMQ_CONFIG_FILE", dir.path().join("rabbitmq"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.path().join("plugins"));
        let names = names.spawn()?;
        let server = Self { server: server.spawn()?, names, _dir: dir };
        Ok((server, format!("amqp://127.0.0.1:{port}/%2f")))
    }

    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        self.server.kill().await?;
        Ok(self.names.kill().await?)
    }
}
