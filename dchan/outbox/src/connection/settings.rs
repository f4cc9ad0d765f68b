//! All that a relay needs in order to connect.
//!
//! A parameter that makes libpq's connection safer is either followed or refused, and never ignored.

use std::{net::IpAddr, path::Path, time::Duration};

use tokio_postgres::{Config, config::ChannelBinding};

use super::{environment::Environment, parameters::Parameters, password::Passwords, tls::Tls};

const DEFAULT_PORT: u16 = 5432;

pub(crate) struct Settings {
    /// There is at least one.
    pub(super) servers: Vec<Server>,
    /// What is the same for all servers, without the password and the mode of TLS.
    pub(super) config: Config,
    pub(super) passwords: Passwords,
    pub(super) tls: Tls,
    /// The variables that libpq would follow to another place.
    unfollowed: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    /// A name, an address, or the directory of a Unix socket.
    pub(super) host: String,
    /// The address, if it is known. The host then only names the certificate and the password.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl Settings {
    /// An error repeats no value, as any may be a password in the wrong place.
    pub(crate) fn parse(url: &str, environment: &Environment) -> Result<Self, String> {
        let parameters = Parameters::gather(url, environment)?;
        let servers = servers(&parameters)?;
        let config = config(&parameters)?;
        refuse_unsupported(&parameters, &servers, &config)?;

        Ok(Self {
            passwords: Passwords::new(&parameters, environment),
            tls: Tls::new(&parameters, environment)?,
            unfollowed: unfollowed(&parameters, &config),
            servers,
            config,
        })
    }

    /// Returns `host:port/database`, with the first host if there are several.
    pub(crate) fn database(&self) -> String {
        let Server { host, port, .. } = &self.servers[0];
        format!("{host}:{port}/{}", self.config.get_dbname().unwrap_or_default())
    }

    /// Names the variables that are not followed, if there are any.
    pub(crate) fn warning(&self) -> Option<String> {
        if self.unfollowed.is_empty() {
            return None;
        }

        let names = self.unfollowed.join(" and ");
        Some(format!(
            "unlike psql, the relay ignores {names}, because its URL has a host: write that setting into the URL if it applies"
        ))
    }

    /// Returns the fields by which the password file is searched.
    pub(super) fn login(&self, server: &Server) -> [String; 4] {
        let host = if server.host == default_host() {
            "localhost"
        } else {
            &server.host
        };
        let database = self.config.get_dbname().unwrap_or_default();
        let user = self.config.get_user().unwrap_or_default();
        [host.into(), server.port.to_string(), database.into(), user.into()]
    }
}

impl Server {
    pub(super) fn is_socket(&self) -> bool {
        cfg!(unix) && self.address.is_none() && self.host.starts_with('/')
    }
}

/// Combines the lists of hosts, addresses and ports. A single port applies to all.
fn servers(parameters: &Parameters) -> Result<Vec<Server>, String> {
    let hosts = parameters.list("host");
    let addresses = parameters.list("hostaddr");
    let ports = parameters.list("port");

    let count = hosts.len().max(addresses.len());
    if hosts.len() != addresses.len() && hosts != [""] && addresses != [""] {
        return Err(parameters.expected("hostaddr", "one address for each host"));
    }
    if ports.len() != 1 && ports.len() != count {
        return Err(parameters.expected("port", "one port, or one for each host"));
    }

    let mut servers = Vec::new();
    for at in 0..count {
        let address: Option<IpAddr> = match addresses.get(at) {
            None | Some(&"") => None,
            Some(text) => {
                Some(text.parse().map_err(|_| parameters.expected("hostaddr", "an IP address"))?)
            }
        };
        let port = match *ports.get(at).unwrap_or(&ports[0]) {
            "" => DEFAULT_PORT,
            text => {
                text.parse().map_err(|_| parameters.expected("port", "a number up to 65535"))?
            }
        };
        let host = match (hosts.get(at), address) {
            (Some(host), _) if !host.is_empty() => (*host).to_owned(),
            (_, Some(address)) => address.to_string(),
            (_, None) => default_host().into(),
        };
        servers.push(Server { host, address, port });
    }
    Ok(servers)
}

/// The default of libpq is chosen when that is built. These are the usual ones.
fn default_host() -> &'static str {
    const OF_LINUX_PACKAGES: &str = "/var/run/postgresql";

    if !cfg!(unix) {
        "localhost"
    } else if Path::new(OF_LINUX_PACKAGES).is_dir() {
        OF_LINUX_PACKAGES
    } else {
        "/tmp"
    }
}

fn config(parameters: &Parameters) -> Result<Config, String> {
    let mut config = Config::new();

    let user = match parameters.text("user") {
        Some(user) => user.to_owned(),
        None => whoami::username().map_err(|error| format!("it names no user: {error}"))?,
    };
    config.dbname(parameters.text("dbname").unwrap_or(&user));
    config.user(user);

    let fallback_name = parameters.text("fallback_application_name").unwrap_or("dchan outbox");
    config.application_name(parameters.text("application_name").unwrap_or(fallback_name));
    if let Some(options) = parameters.text("options") {
        config.options(options);
    }

    let binding = match parameters.choice("channel_binding", &["disable", "prefer", "require"])? {
        Some("disable") => ChannelBinding::Disable,
        Some("require") => ChannelBinding::Require,
        _ => ChannelBinding::Prefer,
    };
    config.channel_binding(binding);

    set_timeouts(&mut config, parameters)?;
    Ok(config)
}

fn set_timeouts(config: &mut Config, parameters: &Parameters) -> Result<(), String> {
    if let Some(seconds) = positive(parameters, "connect_timeout")? {
        config.connect_timeout(Duration::from_secs(seconds.into()));
    }
    if let Some(milliseconds) = positive(parameters, "tcp_user_timeout")? {
        config.tcp_user_timeout(Duration::from_millis(milliseconds.into()));
    }

    config.keepalives(parameters.number::<i32>("keepalives")? != Some(0));
    if let Some(seconds) = positive(parameters, "keepalives_idle")? {
        config.keepalives_idle(Duration::from_secs(seconds.into()));
    }
    if let Some(seconds) = positive(parameters, "keepalives_interval")? {
        config.keepalives_interval(Duration::from_secs(seconds.into()));
    }
    if let Some(count) = positive(parameters, "keepalives_count")? {
        config.keepalives_retries(count);
    }
    Ok(())
}

/// Returns a number, unless it is zero or less, which stands for the default.
fn positive(parameters: &Parameters, keyword: &str) -> Result<Option<u32>, String> {
    let number = parameters.number::<i32>(keyword)?;
    Ok(number.filter(|number| *number > 0).map(i32::unsigned_abs))
}

/// Refuses what libpq would insist on, and the driver cannot do.
fn refuse_unsupported(
    parameters: &Parameters,
    servers: &[Server],
    config: &Config,
) -> Result<(), String> {
    const HARMLESS: [(&str, &[&str], &str); 5] = [
        (
            "gssencmode",
            &["disable", "prefer"],
            "the relay has no GSSAPI, so use `sslmode=verify-full`",
        ),
        ("min_protocol_version", &["3.0"], "the relay has no later protocol"),
        ("replication", &["0", "false", "no", "off"], "the relay needs an ordinary connection"),
        (
            "sslcertmode",
            &["allow", "disable"],
            "the relay cannot tell whether the server has asked for a certificate",
        ),
        (
            "target_session_attrs",
            &["any", "prefer-standby", "primary", "read-write"],
            "the relay needs the primary",
        ),
    ];
    for (keyword, values, reason) in HARMLESS {
        parameters
            .choice(keyword, values)
            .map_err(|error| format!("{error}: {reason}"))?;
    }

    // Channel binding works only with SCRAM, and so insists on that.
    let is_method_enforced = config.get_channel_binding() == ChannelBinding::Require
        && parameters.list("require_auth").contains(&"scram-sha-256");
    if parameters.text("require_auth").is_some() && !is_method_enforced {
        return Err(format!(
            "the relay can enforce {} only as scram-sha-256 with `channel_binding=require`: add that, or remove it",
            parameters.source("require_auth")
        ));
    }

    if parameters.text("requirepeer").is_some() && servers.iter().any(Server::is_socket) {
        return Err(format!(
            "the relay cannot enforce {}: remove it, and protect the socket's directory",
            parameters.source("requirepeer")
        ));
    }
    Ok(())
}

/// Returns the sources of the values that are not followed, and differ from what the relay uses.
fn unfollowed(parameters: &Parameters, config: &Config) -> Vec<String> {
    let default_port = DEFAULT_PORT.to_string();

    let mut sources = Vec::new();
    for (keyword, value) in &parameters.unfollowed {
        let used = match *keyword {
            "port" => Some(&*default_port),
            "dbname" => config.get_dbname(),
            "user" => config.get_user(),
            _ => None,
        };
        if used.map(str::as_bytes) != Some(&value.bytes) {
            sources.push(value.source.clone());
        }
    }
    sources
}
