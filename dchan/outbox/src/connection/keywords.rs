//! The keywords of a connection string: those of libpq, and what other drivers write for them.

/// The keywords that the relay follows or refuses, each with libpq's variable for it.
pub(super) const KEYWORDS: [(&str, Option<&str>); 35] = [
    ("application_name", Some("PGAPPNAME")),
    ("channel_binding", Some("PGCHANNELBINDING")),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT")),
    ("dbname", Some("PGDATABASE")),
    ("fallback_application_name", None),
    ("gssencmode", Some("PGGSSENCMODE")),
    ("host", Some("PGHOST")),
    ("hostaddr", Some("PGHOSTADDR")),
    ("keepalives", None),
    ("keepalives_count", None),
    ("keepalives_idle", None),
    ("keepalives_interval", None),
    ("min_protocol_version", Some("PGMINPROTOCOLVERSION")),
    ("options", Some("PGOPTIONS")),
    ("passfile", Some("PGPASSFILE")),
    ("password", Some("PGPASSWORD")),
    ("port", Some("PGPORT")),
    ("replication", None),
    ("require_auth", Some("PGREQUIREAUTH")),
    ("requirepeer", Some("PGREQUIREPEER")),
    ("service", Some("PGSERVICE")),
    ("ssl_max_protocol_version", Some("PGSSLMAXPROTOCOLVERSION")),
    ("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION")),
    ("sslcert", Some("PGSSLCERT")),
    ("sslcertmode", Some("PGSSLCERTMODE")),
    ("sslcrl", Some("PGSSLCRL")),
    ("sslcrldir", Some("PGSSLCRLDIR")),
    ("sslkey", Some("PGSSLKEY")),
    ("sslmode", Some("PGSSLMODE")),
    ("sslnegotiation", Some("PGSSLNEGOTIATION")),
    ("sslrootcert", Some("PGSSLROOTCERT")),
    ("sslsni", Some("PGSSLSNI")),
    ("target_session_attrs", None),
    ("tcp_user_timeout", None),
    ("user", Some("PGUSER")),
];

/// How sqlx and tokio-postgres spell some of them.
const ALIASES: [(&str, &str); 7] = [
    ("application-name", "application_name"),
    ("keepalives_retries", "keepalives_count"),
    ("ssl-ca", "sslrootcert"),
    ("ssl-cert", "sslcert"),
    ("ssl-key", "sslkey"),
    ("ssl-mode", "sslmode"),
    ("ssl-root-cert", "sslrootcert"),
];

/// These change neither where the relay connects nor how safely. Nor do the keywords of pools, which begin with `pool_`.
const IRRELEVANT: [&str; 19] = [
    // libpq
    "client_encoding",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "load_balance_hosts",
    "max_protocol_version",
    "sslcompression",
    "sslkeylogfile",
    "sslpassword",
    // Other drivers, and hosting providers
    "connection_limit",
    "default_query_exec_mode",
    "pgbouncer",
    "prepared_statement_cache_size",
    "socket_timeout",
    "statement-cache-capacity",
    "statement_cache_capacity",
    "statement_cache_size",
    "supa",
    "uselibpqcompat",
];

/// What a keyword with its value asks for.
pub(super) enum Meaning {
    /// The value is that of this keyword of libpq.
    Keyword(&'static str),
    /// The connection needs at least this `sslmode`.
    LeastMode(&'static str),
    /// The value is that of this setting of the server.
    ServerSetting(String),
    Nothing,
    /// The relay cannot do that, and this says what to write.
    Refused(&'static str),
    Unknown,
}

pub(super) fn meaning(keyword: &str, value: &[u8]) -> Meaning {
    if let Some((keyword, _)) = KEYWORDS.iter().find(|(known, _)| *known == keyword) {
        return Meaning::Keyword(keyword);
    }
    if let Some((_, keyword)) = ALIASES.iter().find(|(alias, _)| *alias == keyword) {
        return Meaning::Keyword(keyword);
    }
    if let Some(setting) = keyword.strip_prefix("options[").and_then(|rest| rest.strip_suffix(']'))
    {
        return Meaning::ServerSetting(setting.into());
    }

    match (keyword, value) {
        ("ssl" | "requiressl", b"true" | b"1") => Meaning::LeastMode("require"),
        ("ssl" | "requiressl", b"false" | b"0") => Meaning::Nothing,
        ("ssl", _) => Meaning::Keyword("sslmode"),
        ("requiressl", _) => Meaning::Refused("write `sslmode=require` in place of `requiressl`"),
        ("search_path", _) => Meaning::ServerSetting(keyword.into()),

        // These are Prisma's.
        ("sslaccept", b"accept_invalid_certs") | ("schema", b"public") => Meaning::Nothing,
        ("sslaccept", _) => Meaning::LeastMode("verify-full"),
        ("sslidentity", _) => Meaning::Refused(
            "in place of `sslidentity`, name the certificate and its key as PEM files in `sslcert` and `sslkey`",
        ),
        ("schema" | "currentSchema", _) => {
            Meaning::Refused("the schema belongs in the table's name, as SCHEMA.TABLE")
        }

        _ if IRRELEVANT.contains(&keyword) || keyword.starts_with("pool_") => Meaning::Nothing,
        _ => Meaning::Unknown,
    }
}

pub(super) fn is_known(keyword: &str) -> bool {
    !matches!(meaning(keyword, b""), Meaning::Unknown)
}
