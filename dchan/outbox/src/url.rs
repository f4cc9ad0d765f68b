//! The URL of a database.
//!
//! The driver parses most of it. This module takes out the parameters that the driver would refuse: libpq's for TLS, and
//! those that hosted databases add for other clients.

use std::{path::PathBuf, time::Duration};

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

/// These parameters configure other drivers and their pools, or name the hosting provider.
const IRRELEVANT_PARAMETERS: [&str; 8] = [
    "client_encoding",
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
    ///
    /// `variable` looks up libpq's variables for the password and for TLS, which apply where the URL is silent.
    pub(crate) fn parse(
        url: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let (base, query) = split(url.trim())?;

        let mut ssl_mode = variable("PGSSLMODE");
        let mut tls = Tls {
            roots: variable("PGSSLROOTCERT").map(PathBuf::from),
            certificate: variable("PGSSLCERT").map(PathBuf::from),
            key: variable("PGSSLKEY").map(PathBuf::from),
            ..Tls::default()
        };

        let mut for_driver = Vec::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (key, value) = parameter.split_once('=').ok_or("a parameter has no `=`")?;
            let value = percent_decode_str(value).decode_utf8_lossy();
            match (key, &*value) {
                ("sslmode", mode) => ssl_mode = Some(mode.to_owned()),
                ("ssl", "true") => ssl_mode = ssl_mode.or(Some("require".into())),
                ("sslrootcert", file) => tls.roots = Some(file.into()),
                ("sslcert", file) => tls.certificate = Some(file.into()),
                ("sslkey", file) => tls.key = Some(file.into()),
                ("target_session_attrs", "primary") => {
                    for_driver.push("target_session_attrs=read-write")
                }
                ("schema", "public") | ("gssencmode", "disable" | "prefer") => {}
                ("schema", _) => {
                    return Err("`schema` belongs in the table's name, as SCHEMA.TABLE".into());
                }
                _ if IRRELEVANT_PARAMETERS.contains(&key) => {}
                _ => for_driver.push(parameter),
            }
        }

        let mut config: Config = match format!("postgres://{base}?{}", for_driver.join("&")).parse()
        {
            Ok(config) => config,
            // The driver names an unknown parameter, which may be the rest of the password.
            Err(_) if query.contains("password=") => {
                return Err(
                    "a parameter is unknown or invalid. In a password, write `&` as %26".into()
                );
            }
            Err(error) => return Err(with_causes(&error)),
        };
        if config.get_hosts().is_empty() {
            return Err("it has no host".into());
        }
        if tls.certificate.is_some() != tls.key.is_some() {
            return Err("`sslcert` and `sslkey` need each other".into());
        }

        config.ssl_mode(apply_ssl_mode(ssl_mode.as_deref(), &mut tls)?);
        if config.get_password().is_none()
            && let Some(password) = variable("PGPASSWORD")
        {
            config.password(password);
        }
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

/// Returns what follows the scheme, up to the `?` and after it.
///
/// It refuses a URL in which a password could be taken for the host or the database, and so would reach logs.
fn split(url: &str) -> Result<(&str, &str), &'static str> {
    // SQLAlchemy adds its driver to the scheme.
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    if !matches!(scheme.split('+').next(), Some("postgres" | "postgresql")) {
        return Err("expected postgres://USER:PASSWORD@HOST:PORT/DATABASE");
    }

    let (login, _) = rest.rsplit_once('@').unwrap_or_default();
    if login.contains(['@', '/', '?']) {
        return Err(
            "in a user, a password or a parameter, write `@` as %40, `/` as %2F and `?` as %3F",
        );
    }

    let (base, query) = rest.split_once('?').unwrap_or((rest, ""));
    if base[login.len()..].contains('=') {
        return Err("expected `?` before the first parameter");
    }
    Ok((base, query))
}

/// Sets what libpq would verify with this `sslmode`, and returns whether the driver must use TLS.
fn apply_ssl_mode(mode: Option<&str>, tls: &mut Tls) -> Result<SslMode, &'static str> {
    // Anybody can get a certificate from the system's authorities, so these prove nothing without the name.
    if tls.roots.take_if(|roots| roots.as_os_str() == "system").is_some() {
        tls.verification = Verification::ChainAndName;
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
            let url =
                Url::parse(&format!("postgresql://ann:a%40b@db/shop{query}"), |_| None).unwrap();
            assert_eq!(url.config.get_ssl_mode(), mode, "{query}");
            assert_eq!(url.tls.verification, verification, "{query}");
            assert_eq!(url.config.get_password(), Some(&b"a@b"[..]));
            assert_eq!(url.database(), "db:5432/shop");
        }
    }

    #[test]
    fn variables_apply_where_the_url_is_silent() {
        let variable = |name: &str| match name {
            "PGSSLMODE" => Some("verify-full".into()),
            "PGPASSWORD" => Some("other".into()),
            _ => None,
        };

        let silent = Url::parse("postgres://ann@db", variable).unwrap();
        assert_eq!(silent.tls.verification, Verification::ChainAndName);
        assert_eq!(silent.config.get_password(), Some(&b"other"[..]));

        let explicit = Url::parse("postgres://ann:own@db?sslmode=require", variable).unwrap();
        assert_eq!(explicit.tls.verification, Verification::None);
        assert_eq!(explicit.config.get_password(), Some(&b"own"[..]));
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
            "postgres://ann@db/shop&password=secret",
            "postgres://ann@db?password=a&secret=",
            "postgres://ann@db?sslmode=secret",
            "postgres://ann:secret@db?sslmode=verify-ca",
        ] {
            let error = Url::parse(url, |_| None).err().expect(url);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
