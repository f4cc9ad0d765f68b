//! Connects to the primary among the servers of a URL, with the settings that libpq has.
//!
//! `url` splits the text, and `keywords` knows what its parts mean. `parameters` adds the `service` and the variables of the
//! `environment`. `settings` checks the result, with `tls` and `password`.
//!
//! The driver's own parser is not used: it reads no variable or file, and takes `?host=` for a further host. Nor is its search
//! among several hosts, which waits for ever for one that accepts the connection and then hangs.

mod environment;
mod keywords;
mod parameters;
mod password;
mod service;
mod settings;
#[cfg(test)]
mod settings_tests;
mod tls;
mod url;
mod verifier;

use std::{error::Error as _, io, net::SocketAddr, time::Duration};

use futures::{TryFutureExt, future::join_all};
use tokio::{
    net::lookup_host,
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};
use tokio_postgres::{Client, Config, Error, config::SslMode, error::SqlState};
use tokio_postgres_rustls::MakeRustlsConnect;

use self::password::Password;
pub(crate) use self::{
    environment::Environment,
    settings::{Server, Settings},
};
use crate::fault::{Fault, with_causes};

/// How long each of several servers may take to let the relay in, unless the URL has `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a single server, which may have to wake up first.
const ONLY_SERVER_TIMEOUT: Duration = Duration::from_secs(35);

pub(crate) struct Connection {
    pub(crate) client: Client,
    /// With its address, unless it is a Unix socket.
    pub(crate) server: Server,
    /// Drives the connection. Its end closes the socket, which rolls an open transaction back.
    task: JoinHandle<Result<(), Error>>,
}

impl Connection {
    /// Tries each address of each server in turn, and the `suspect` last. A former primary can still let clients in, while
    /// its commits wait for a standby that has been promoted.
    pub(crate) async fn to_primary(
        settings: &Settings,
        suspect: Option<&Server>,
    ) -> Result<Self, Fault> {
        let mut failures = Vec::new();
        let mut servers = Vec::new();
        for resolved in join_all(settings.servers.iter().map(resolve)).await {
            match resolved {
                Ok(addresses) => servers.extend(addresses),
                Err(failure) => failures.push(failure),
            }
        }
        servers.sort_by_key(|server| Some(server) == suspect);

        let is_only = servers.len() == 1 && failures.is_empty();
        let limit = match settings.config.get_connect_timeout() {
            Some(limit) => *limit,
            None if is_only => ONLY_SERVER_TIMEOUT,
            None => CONNECT_TIMEOUT,
        };

        for server in &servers {
            let failure = match timeout(limit, Self::open_if_primary(settings, server)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(failure)) => failure,
                Err(_) => {
                    format!("the server has not answered within the `connect_timeout` of {limit:?}")
                }
            };
            if is_only {
                return Err(Fault::Database(failure));
            }
            failures.push(format!("at {}, {failure}", place(server)));
        }
        Err(Fault::Database(failures.join("; ")))
    }

    async fn open_if_primary(settings: &Settings, server: &Server) -> Result<Self, String> {
        let connection = Self::open(settings, server).await?;

        let query = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::bool";
        let row = connection.client.query_typed_one(query, &[]).await.map_err(describe)?;
        if row.try_get(0).map_err(describe)? {
            return Err("the server is a standby, and the relay needs the primary".into());
        }
        if row.try_get(1).map_err(describe)? {
            return Err(
                "`default_transaction_read_only` is on, and the relay must delete rows".into()
            );
        }
        Ok(connection)
    }

    async fn open(settings: &Settings, server: &Server) -> Result<Self, String> {
        // libpq uses no TLS on a Unix socket, whatever the mode.
        let tls = if server.is_socket() || settings.tls.mode == SslMode::Disable {
            settings.tls.disabled()
        } else {
            settings.tls.clone()
        };

        let mut config = settings.config.clone();
        config.port(server.port).ssl_mode(tls.mode).ssl_negotiation(tls.negotiation);
        config.host(&server.host);
        if let Some(address) = server.address {
            config.hostaddr(address);
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }

        let passwords = settings.passwords.clone();
        let login = settings.login(server);
        let reading = spawn_blocking(move || (tls.connector(), passwords.find(&login)));
        let (connector, password) = reading.await.map_err(|error| error.to_string())?;
        let connector = connector?;
        if let Ok(password) = &password {
            config.password(&password.bytes);
        }

        let error = match Self::log_in(&config, connector.clone(), server).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let failure = explain(&error, &password);

        // A server can offer TLS, and yet admit this client only without it. A handshake that fails is no such reason, as
        // libpq might have completed it.
        let is_turned_away = error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
        if !is_turned_away || config.get_ssl_mode() != SslMode::Prefer {
            return Err(failure);
        }

        config.ssl_mode(SslMode::Disable);
        match Self::log_in(&config, connector, server).await {
            Ok(connection) => Ok(connection),
            Err(second) if second.code() == error.code() => Err(failure),
            Err(second) => Err(format!("{failure}; without TLS, {}", explain(&second, &password))),
        }
    }

    async fn log_in(
        config: &Config,
        connector: MakeRustlsConnect,
        server: &Server,
    ) -> Result<Self, Error> {
        let (client, connection) = config.connect(connector).await?;

        // The relay reports this error as well, but only if a statement fails for it.
        let task = tokio::spawn(connection.inspect_err(|error| {
            tracing::debug!(target: crate::TARGET, "{}", with_causes(error));
        }));
        Ok(Self { client, server: server.clone(), task })
    }

    /// Returns why the connection has closed. The server's last words reach no statement if none was running.
    pub(crate) async fn cause_of_end(mut self) -> Fault {
        match timeout(CONNECT_TIMEOUT, &mut self.task).await {
            Ok(Ok(Err(error))) => error.into(),
            _ => Fault::Closed,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns a server once for each of its addresses.
async fn resolve(server: &Server) -> Result<Vec<Server>, String> {
    if server.address.is_some() || server.is_socket() {
        return Ok(vec![server.clone()]);
    }

    let host = &*server.host;
    let addresses = match timeout(ONLY_SERVER_TIMEOUT, lookup_host((host, server.port))).await {
        Ok(Ok(addresses)) => addresses,
        Ok(Err(error)) => return Err(format!("cannot look up the host {host:?}: {error}")),
        Err(_) => return Err(format!("looking up the host {host:?} has timed out")),
    };

    let mut servers = Vec::new();
    for address in addresses {
        servers.push(Server { address: Some(address.ip()), ..server.clone() });
    }
    Ok(servers)
}

fn place(server: &Server) -> String {
    match server.address {
        Some(address) => SocketAddr::new(address, server.port).to_string(),
        None => format!("{}:{}", server.host, server.port),
    }
}

fn describe(error: Error) -> String {
    Fault::from(error).to_string()
}

/// Describes why a login has failed, with the setting that can mend it.
fn explain(error: &Error, password: &Result<Password, String>) -> String {
    if let Some(refusal) = error.as_db_error() {
        let said = Fault::from(refusal).to_string();
        return match password {
            Ok(Password { source, .. }) if *refusal.code() == SqlState::INVALID_PASSWORD => {
                format!("{said} (the password is from {source})")
            }
            _ => said,
        };
    }

    let io_error = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    if let Some(cause) = io_error.and_then(|error| error.get_ref()?.downcast_ref()) {
        return format!("TLS has failed: {cause} ({})", verifier::advice(cause));
    }

    // The driver tells these cases apart only by their texts.
    let cause = with_causes(error);
    if let Err(why) = password
        && cause.ends_with("password missing")
    {
        return format!(
            "the server asks for a password, which is neither in the URL nor in PGPASSWORD, and {why}"
        );
    }

    let advice = if cause.ends_with("does not support TLS") {
        " (`sslmode` or PGSSLMODE insists on it)"
    } else if cause.ends_with("invalid dns name") {
        " (expected `host` or PGHOST to be a name or an address)"
    } else if cause.ends_with("did not use channel binding") {
        " (`channel_binding` or PGCHANNELBINDING insists on it, which needs TLS and SCRAM)"
    } else {
        ""
    };
    format!("cannot use the database: {cause}{advice}")
}
