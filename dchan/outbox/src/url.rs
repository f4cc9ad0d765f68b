//! The URL of a database.
//!
//! The driver parses most of it. This module takes out the parameters that the driver would refuse: libpq's for TLS, and
//! those that hosted databases add for other clients.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio_postgres::{
    Config,
    config::{Host, SslMode},
};

use crate::{
    fault::with_causes,
    tls::{Tls, Verification},
};

const DEFAULT_PORT: u16 = 5432;
/// How long the driver waits for each address of the database, unless the URL has `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// These parameters configure the pools and statement caches of other drivers, or name the hosting provider.
const IRRELEVANT_PARAMETERS: [&str; 7] = [
    "connection_limit",
    "pgbouncer",
    "pool_timeout",
    "statement-cache-capacity",
    "statement_cache_size",
    "supa",
    "uselibpqcompat",
];

pub(crate) struct Url {
    pub(crate) config: Config,
    pub(crate) tls: Tls,
}

impl Url {
    /// An error repeats no value of the URL, as any may be a password in the wrong place.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let url = url.trim();
        check_form(url)?;
        let (base, query) = url.split_once('?').unwrap_or((url, ""));

        let mut tls = Tls::default();
        let mut ssl_mode = None;
        let mut for_driver = Vec::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (key, value) = parameter.split_once('=').ok_or("a parameter has no `=`")?;
            let value = percent_decode_str(value).decode_utf8_lossy();
            match (key, &*value) {
                ("sslmode", mode) => ssl_mode = Some(mode.to_owned()),
                ("ssl", "true") => ssl_mode = ssl_mode.or(Some("require".into())),
                ("sslrootcert", "system") => tls.verification = Verification::ChainAndName,
                ("sslrootcert", file) => tls.roots = Some(file.into()),
                ("sslcert", file) => tls.certificate = Some(file.into()),
                ("sslkey", file) => tls.key = Some(file.into()),
                ("schema", "public") | ("gssencmode", "disable" | "prefer") => {}
                ("schema", _) => {
                    return Err("`schema` belongs in the table's name, as SCHEMA.TABLE".into());
                }
                _ if IRRELEVANT_PARAMETERS.contains(&key) => {}
                _ => for_driver.push(parameter),
            }
        }

        let rest = format!("{base}?{}", for_driver.join("&"));
        let mut config: Config = rest.parse().map_err(|error| with_causes(&error))?;
        if config.get_hosts().is_empty() {
            return Err("it has no host".into());
        }
        if tls.certificate.is_some() != tls.key.is_some() {
            return Err("`sslcert` and `sslkey` need each other".into());
        }

        config.ssl_mode(apply_ssl_mode(ssl_mode.as_deref(), &mut tls)?);
        if config.get_application_name().is_none() {
            config.application_name("dchan outbox");
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        Ok(Self { config, tls })
    }

    /// Returns `host:port/database`, with the first host if there are several.
    pub(crate) fn database(&self) -> String {
        let host = match self.config.get_hosts().first() {
            Some(Host::Tcp(host)) => host.clone(),
            #[cfg(unix)]
            Some(Host::Unix(directory)) => directory.display().to_string(),
            None => String::new(),
        };
        let port = self.config.get_ports().first().unwrap_or(&DEFAULT_PORT);
        let name = self.config.get_dbname().or(self.config.get_user()).unwrap_or_default();
        format!("{host}:{port}/{name}")
    }
}

/// Refuses a URL in which a part of the password could be taken for the host, and so would reach logs and name servers.
fn check_form(url: &str) -> Result<(), &'static str> {
    let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
    let rest = rest.ok_or("expected postgres://USER:PASSWORD@HOST:PORT/DATABASE")?;

    match rest.rsplit_once('@') {
        Some((login, _)) if login.contains(['@', '/', '?']) => {
            Err("in a user, a password or a parameter, write `@` as %40, `/` as %2F and `?` as %3F")
        }
        _ => Ok(()),
    }
}

/// Sets what libpq would verify with this `sslmode`, and returns whether the driver must use TLS.
fn apply_ssl_mode(mode: Option<&str>, tls: &mut Tls) -> Result<SslMode, &'static str> {
    // Anybody can get a certificate from the system's authorities, so these prove nothing without the name.
    if tls.verification == Verification::ChainAndName {
        return match mode {
            None | Some("verify-full") => Ok(SslMode::Require),
            Some(_) => Err("`sslrootcert=system` needs `sslmode=verify-full`"),
        };
    }

    if tls.roots.is_some() {
        tls.verification = Verification::Chain;
    }
    match mode {
        Some("disable") => {
            *tls = Tls::default();
            Ok(SslMode::Disable)
        }
        None | Some("allow" | "prefer") => Ok(SslMode::Prefer),
        Some("verify-ca") if tls.roots.is_none() => Err("`sslmode=verify-ca` needs `sslrootcert`"),
        Some("require" | "verify-ca") => Ok(SslMode::Require),
        Some("verify-full") => {
            tls.verification = Verification::ChainAndName;
            Ok(SslMode::Require)
        }
        Some(_) => {
            Err("expected `sslmode` to be disable, prefer, require, verify-ca or verify-full")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameters_of_hosted_databases_are_understood() {
        for (query, mode, verification) in [
            ("", SslMode::Prefer, Verification::None),
            ("?sslmode=require&channel_binding=require", SslMode::Require, Verification::None),
            ("?pgbouncer=true&supa=pooler&ssl=true", SslMode::Require, Verification::None),
            ("?sslmode=require&sslrootcert=ca.pem", SslMode::Require, Verification::Chain),
            ("?sslmode=verify-full&ssl=true\r\n", SslMode::Require, Verification::ChainAndName),
            ("?sslrootcert=system", SslMode::Require, Verification::ChainAndName),
        ] {
            let url = Url::parse(&format!("postgresql://ann:a%40b@db/shop{query}")).unwrap();
            assert_eq!(url.config.get_ssl_mode(), mode, "{query}");
            assert_eq!(url.tls.verification, verification, "{query}");
            assert_eq!(url.config.get_password(), Some(&b"a@b"[..]));
            assert_eq!(url.database(), "db:5432/shop");
        }
    }

    #[test]
    fn no_error_has_the_password() {
        for url in [
            "mysql://ann:secret@db",
            "host=db password=secret",
            "postgres://ann:a@secret@db",
            "postgres://ann:a?secret=b@db",
            "postgres://ann:1/secret@db",
            "postgres://ann:secret/shop",
            "postgres://ann:secret@/shop",
            "postgres://ann@db?secret",
            "postgres://ann@db?sslmode=secret",
            "postgres://ann:secret@db?sslmode=verify-ca",
        ] {
            let error = Url::parse(url).err().expect(url);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
