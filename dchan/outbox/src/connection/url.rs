//! The two ways to write a connection string: as a URL, and as `keyword=value` pairs.
//!
//! No error repeats a part of the text, as any may be a password in the wrong place.

use percent_encoding::percent_decode_str;

use super::keywords;

const EXPECTED: &str =
    "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE, or pairs such as host=HOST user=USER";

#[derive(Default)]
pub(super) struct Url {
    /// All parts under their keywords, in their order. A password need not be UTF-8.
    pub(super) pairs: Vec<(String, Vec<u8>)>,
    /// The host stands after the `//`, and no parameter replaces it.
    pub(super) has_own_host: bool,
    /// An unknown keyword may be the rest of a password that lacks its escapes.
    pub(super) may_have_split_password: bool,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim();
        let mut url = Self::default();

        match text.split_once("://") {
            Some((scheme, rest)) if !scheme.contains('=') => {
                // SQLAlchemy adds its driver to the scheme.
                if !matches!(scheme.split('+').next(), Some("postgres" | "postgresql")) {
                    return Err(EXPECTED);
                }
                url.read_after_scheme(rest)?;
            }
            _ => url.read_pairs(text)?,
        }
        Ok(url)
    }

    fn read_after_scheme(&mut self, text: &str) -> Result<(), &'static str> {
        let (login, rest) = split_login(text);
        let (base, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = base.split_once('/').unwrap_or((base, ""));

        // Otherwise a password could be taken for the host or the database, and so would reach logs.
        if base.contains('@') {
            return Err("in a user, a password or a database, write `/` as %2F and `@` as %40");
        }
        if base.contains('=') {
            return Err("expected `?` before the first parameter");
        }

        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        self.add_part("user", user);
        self.add_part("password", password);
        self.add_part("dbname", database);
        self.read_hosts(hosts)?;
        self.read_query(query)
    }

    fn read_hosts(&mut self, text: &str) -> Result<(), &'static str> {
        let mut hosts = Vec::new();
        let mut ports = Vec::new();
        for server in text.split(',') {
            let (host, port) = split_port(server)?;
            hosts.push(host);
            ports.push(port);
        }

        self.has_own_host = hosts.iter().any(|host| !host.is_empty());
        self.add_part("host", &hosts.join(","));
        self.add_part("port", &ports.join(","));
        Ok(())
    }

    fn read_query(&mut self, query: &str) -> Result<(), &'static str> {
        self.may_have_split_password = query.contains('@') || query.contains("password=");

        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (keyword, value) = parameter.split_once('=').ok_or("a parameter has no `=`")?;
            let keyword = percent_decode_str(keyword).decode_utf8_lossy();
            if keyword == "host" {
                self.has_own_host = false;
            }

            // For sqlx, `+` is a space. For libpq it is not, but no option could then be written like this.
            let has_plus_for_space =
                keyword == "options" && (value.contains("-c+") || value.contains("+-"));
            let value = if has_plus_for_space {
                decode(&value.replace('+', " "))
            } else {
                decode(value)
            };
            self.pairs.push((keyword.into(), value));
        }
        Ok(())
    }

    /// Adds a part of the URL, unless it is left out.
    fn add_part(&mut self, keyword: &str, encoded: &str) {
        if !encoded.is_empty() {
            self.pairs.push((keyword.into(), decode(encoded)));
        }
    }

    fn read_pairs(&mut self, mut text: &str) -> Result<(), &'static str> {
        self.may_have_split_password = text.contains("password");

        loop {
            let (keyword, rest) = text.split_once('=').ok_or(EXPECTED)?;
            let keyword = keyword.trim();
            if !keyword.chars().all(|char| char.is_ascii_alphanumeric() || char == '_') {
                return Err(EXPECTED);
            }

            let (value, rest) = split_value(rest.trim_start())?;
            self.pairs.push((keyword.into(), value.into()));
            if rest.is_empty() {
                return Ok(());
            }
            text = rest;
        }
    }
}

/// Returns `USER:PASSWORD`, and what follows its `@`. A password can have `?` and `@` in it, and a parameter can have `@`.
fn split_login(text: &str) -> (&str, &str) {
    let mut authority = text.split('/').next().unwrap_or_default();
    for (at, _) in authority.match_indices('?') {
        let parameter = authority[at + 1..].split_once('=');
        if parameter.is_some_and(|(keyword, _)| keywords::is_known(keyword)) {
            authority = &authority[..at];
            break;
        }
    }

    match authority.rfind('@') {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => ("", text),
    }
}

/// Splits `HOST:PORT` or `[IPv6]:PORT`. Either part may be empty.
fn split_port(server: &str) -> Result<(&str, &str), &'static str> {
    let Some(bracketed) = server.strip_prefix('[') else {
        return Ok(server.split_once(':').unwrap_or((server, "")));
    };

    match bracketed.split_once(']') {
        Some((host, "")) => Ok((host, "")),
        Some((host, rest)) if rest.starts_with(':') => Ok((host, &rest[1..])),
        _ => Err("expected an IPv6 address as [ADDRESS]:PORT"),
    }
}

/// Returns the value of a pair without its quotes and backslashes, and what follows it.
fn split_value(text: &str) -> Result<(String, &str), &'static str> {
    let quoted = text.strip_prefix('\'');
    let mut chars = quoted.unwrap_or(text).chars();

    let mut value = String::new();
    loop {
        match chars.next() {
            Some('\\') => value.extend(chars.next()),
            Some('\'') if quoted.is_some() => break,
            Some(char) if quoted.is_none() && char.is_ascii_whitespace() => break,
            Some(char) => value.push(char),
            None if quoted.is_some() => return Err("a value lacks its closing quote"),
            None => break,
        }
    }
    Ok((value, chars.as_str()))
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}
