//! The value of each keyword of libpq: from the URL, or else from its service, or else from its variable.
//!
//! An error names where a value comes from, and never repeats it.

use std::{collections::BTreeMap, str::FromStr};

use super::{
    environment::Environment,
    keywords::{self, KEYWORDS, Meaning},
    service,
    url::Url,
};

/// These choose the server, the database or the schema. A relay whose URL has its own host has always worked without their
/// variables, and following one could move it to another table.
const MOVING: [&str; 5] = ["hostaddr", "port", "dbname", "user", "options"];

#[derive(Default)]
pub(super) struct Parameters {
    values: BTreeMap<&'static str, Value>,
    /// The values that libpq would use, and the relay does not.
    pub(super) unfollowed: BTreeMap<&'static str, Value>,
    /// The `sslmode` that another keyword asks for. It never lowers that of `sslmode`.
    pub(super) least_mode: Option<&'static str>,
}

pub(super) struct Value {
    /// UTF-8, unless it is the password.
    pub(super) bytes: Vec<u8>,
    /// What a message calls the parameter or the variable.
    pub(super) source: String,
}

impl Parameters {
    pub(super) fn gather(url: &str, environment: &Environment) -> Result<Self, String> {
        let url = Url::parse(url)?;
        let mut parameters = Self::from_url(&url)?;
        let variables = Self::from_variables(environment)?;

        // A service that the URL itself names is as good as the URL.
        if let Some(service) = parameters.read_service(environment)? {
            parameters.fill_from(service, &[]);
        }

        let excluded: &[&str] = if url.has_own_host { &MOVING } else { &[] };
        if !parameters.values.contains_key("service")
            && let Some(service) = variables.read_service(environment)?
        {
            parameters.fill_from(service, excluded);
        }
        parameters.fill_from(variables, excluded);
        Ok(parameters)
    }

    fn from_url(url: &Url) -> Result<Self, String> {
        let mut parameters = Self::default();
        let mut server_settings = String::new();
        for (written, value) in &url.pairs {
            match keywords::meaning(written, value) {
                Meaning::Keyword(keyword) => {
                    parameters.set(keyword, value, format!("`{written}`"))?;
                }
                Meaning::LeastMode(mode) => {
                    // In the order of the alphabet, the two modes that occur here get stricter.
                    parameters.least_mode = parameters.least_mode.max(Some(mode));
                }
                Meaning::ServerSetting(name) => server_settings += &server_option(&name, value),
                Meaning::Nothing => {}
                Meaning::Refused(advice) => return Err(advice.into()),
                Meaning::Unknown if url.may_have_split_password => {
                    return Err("a parameter is unknown: remove it. In a password, write `&` as %26 and `/` as %2F".into());
                }
                Meaning::Unknown => {
                    return Err(format!(
                        "the parameter {written:?} is unknown to the relay: remove it, or write a setting of the server as options[NAME]=VALUE"
                    ));
                }
            }

            // As in libpq, `sslmode` undoes an earlier `ssl=true`.
            if written == "sslmode" {
                parameters.least_mode.take_if(|mode| *mode == "require");
            }
        }

        if !server_settings.is_empty() {
            let options = parameters.text("options").unwrap_or_default().to_owned();
            let options = options + &server_settings;
            parameters.set("options", options.trim_start().as_bytes(), "`options`".into())?;
        }
        Ok(parameters)
    }

    fn from_variables(environment: &Environment) -> Result<Self, String> {
        let mut parameters = Self::default();
        if environment
            .variable("PGREQUIRESSL")
            .is_some_and(|value| value.starts_with(b"1"))
        {
            parameters.set("sslmode", b"require", "PGREQUIRESSL".into())?;
        }

        for (keyword, variable) in KEYWORDS {
            if let Some(variable) = variable
                && let Some(value) = environment.variable(variable)
            {
                parameters.set(keyword, value, variable.into())?;
            }
        }
        Ok(parameters)
    }

    /// Returns the parameters of the service that these name, if any.
    fn read_service(&self, environment: &Environment) -> Result<Option<Self>, String> {
        let Some(name) = self.text("service") else {
            return Ok(None);
        };
        let service = format!("the service in {}", self.source("service"));
        let pairs = service::read(name, &environment.service_files())
            .map_err(|why| format!("{service} cannot be used: {why}"))?;

        // In a service, the first value of a keyword applies.
        let mut parameters = Self::default();
        for (written, value) in pairs.iter().rev() {
            match keywords::meaning(written, value.as_bytes()) {
                Meaning::Keyword(keyword) => {
                    parameters.set(
                        keyword,
                        value.as_bytes(),
                        format!("`{written}` of {service}"),
                    )?;
                }
                Meaning::Nothing => {}
                _ => return Err(format!("{service} has the unknown parameter {written:?}")),
            }
        }
        Ok(Some(parameters))
    }

    fn set(&mut self, keyword: &'static str, bytes: &[u8], source: String) -> Result<(), String> {
        if keyword != "password" && str::from_utf8(bytes).is_err() {
            return Err(format!("expected {source} to be UTF-8"));
        }
        self.values.insert(keyword, Value { bytes: bytes.into(), source });
        Ok(())
    }

    /// Takes the values that are still missing, apart from those of some keywords.
    fn fill_from(&mut self, other: Self, excluded: &[&str]) {
        for (keyword, value) in other.values {
            if self.values.contains_key(keyword) {
                continue;
            }

            if excluded.contains(&keyword) {
                self.unfollowed.entry(keyword).or_insert(value);
            } else {
                self.values.insert(keyword, value);
            }
        }
    }

    /// An empty value stands for the default.
    pub(super) fn value(&self, keyword: &str) -> Option<&Value> {
        self.values.get(keyword).filter(|value| !value.bytes.is_empty())
    }

    pub(super) fn text(&self, keyword: &str) -> Option<&str> {
        str::from_utf8(&self.value(keyword)?.bytes).ok()
    }

    /// Returns the items of a list with commas. There is at least one, which may be empty.
    pub(super) fn list(&self, keyword: &str) -> Vec<&str> {
        self.text(keyword).unwrap_or_default().split(',').map(str::trim).collect()
    }

    pub(super) fn number<T: FromStr>(&self, keyword: &str) -> Result<Option<T>, String> {
        match self.text(keyword).map(|text| text.trim().parse()) {
            None => Ok(None),
            Some(Ok(number)) => Ok(Some(number)),
            Some(Err(_)) => Err(self.expected(keyword, "a whole number")),
        }
    }

    /// Returns which of these words a keyword has, in any case. An empty value is none of them.
    pub(super) fn choice(
        &self,
        keyword: &str,
        words: &[&'static str],
    ) -> Result<Option<&'static str>, String> {
        let Some(value) = self.values.get(keyword) else {
            return Ok(None);
        };

        let given = value.bytes.trim_ascii();
        match words.iter().find(|word| word.as_bytes().eq_ignore_ascii_case(given)) {
            Some(word) => Ok(Some(word)),
            None => Err(self.expected(keyword, &format!("one of {}", words.join(", ")))),
        }
    }

    pub(super) fn expected(&self, keyword: &str, what: &str) -> String {
        format!("expected {} to be {what}", self.source(keyword))
    }

    pub(super) fn source(&self, keyword: &str) -> String {
        match self.values.get(keyword) {
            Some(value) => value.source.clone(),
            None => format!("`{keyword}`"),
        }
    }
}

/// Returns a setting as it is appended to `options`, where a space ends an argument.
fn server_option(name: &str, value: &[u8]) -> String {
    let setting = format!("{name}={}", String::from_utf8_lossy(value));
    format!(" -c {}", setting.replace('\\', "\\\\").replace(' ', "\\ "))
}
