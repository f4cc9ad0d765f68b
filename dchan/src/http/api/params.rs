//! The query parameters of a request.

use std::{fmt::Display, time::Duration};

use dchan_core::Headers;
use percent_encoding::percent_decode_str;

use super::Problem;
use crate::parse::duration;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TIMEOUT: Duration = Duration::from_hours(1);

/// The parameters of one request. A route takes those that it knows, and then calls [`finish`](Self::finish).
pub(crate) struct Params {
    /// The parameters that the route has not taken yet.
    rest: Vec<(String, String)>,
    /// The names that the route has asked for, which the error for an unknown parameter lists.
    known: Vec<&'static str>,
}

impl Params {
    pub(crate) fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let query = query.unwrap_or_default();
        // The parser would replace bytes that are not UTF-8, and so make different keys equal.
        percent_decode_str(query)
            .decode_utf8()
            .map_err(|_| Problem::invalid("the parameters are not UTF-8"))?;

        let rest = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Ok(Self { rest, known: Vec::new() })
    }

    /// Takes a parameter that may occur once.
    pub(crate) fn take<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Problem> {
        match &self.take_all(name)[..] {
            [] => Ok(None),
            [value] => parse(value)
                .map(Some)
                .map_err(|why| Problem::invalid(format!("`{name}`: {why}"))),
            _ => Err(Problem::invalid(format!("`{name}` is given more than once"))),
        }
    }

    /// Takes a parameter that must occur once.
    #[cfg(feature = "queue")]
    pub(crate) fn require<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T, Problem> {
        self.take(name, parse)?
            .ok_or_else(|| Problem::invalid(format!("`{name}` is missing")))
    }

    /// Takes a parameter that is true or false. It is false if it is missing.
    pub(crate) fn flag(&mut self, name: &'static str) -> Result<bool, Problem> {
        Ok(self.take(name, parse_flag)?.unwrap_or(false))
    }

    /// Takes `within`, the timeout of the request.
    pub(crate) fn timeout(&mut self) -> Result<Duration, Problem> {
        Ok(self.optional_timeout("within")?.unwrap_or(DEFAULT_TIMEOUT))
    }

    /// Takes a timeout that has no default.
    pub(crate) fn optional_timeout(
        &mut self,
        name: &'static str,
    ) -> Result<Option<Duration>, Problem> {
        let time = self.take(name, duration)?;
        if time.is_some_and(|time| time > MAX_TIMEOUT) {
            return Err(Problem::invalid(format!("`{name}`: expected at most 1h")));
        }
        Ok(time)
    }

    /// Takes `subject`, which is a subject or a pattern.
    pub(crate) fn subject(&mut self) -> Result<Option<String>, Problem> {
        self.take("subject", str::parse)
    }

    /// Takes each `header`, which has the form `KEY=VALUE`.
    pub(crate) fn headers(&mut self) -> Result<Headers, Problem> {
        let all = self.take_all("header");
        let headers: Option<Headers> = all.iter().map(|header| header.split_once('=')).collect();
        let headers = headers.ok_or_else(|| Problem::invalid("`header`: expected KEY=VALUE"))?;
        headers.check().map_err(Problem::invalid)?;
        Ok(headers)
    }

    /// Fails if a parameter is left, as that is probably misspelled.
    pub(crate) fn finish(self) -> Result<(), Problem> {
        let Some((name, _)) = self.rest.first() else {
            return Ok(());
        };

        let known = if self.known.is_empty() {
            "none".into()
        } else {
            self.known.join(", ")
        };
        Err(Problem::invalid(format!("this path has no parameter `{name}`: it has {known}")))
    }

    fn take_all(&mut self, name: &'static str) -> Vec<String> {
        self.known.push(name);
        self.rest
            .extract_if(.., |(key, _)| key == name)
            .map(|(_, value)| value)
            .collect()
    }
}

/// Parses the value of a flag. A flag without a value, as in `?replace`, is true.
fn parse_flag(value: &str) -> Result<bool, &'static str> {
    match &*value.to_ascii_lowercase() {
        "" | "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err("expected true or false"),
    }
}
