//! Authentication by a bearer token.

use std::fmt;

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::{HeaderMap, header::AUTHORIZATION};

use super::guard::single_header;

/// The minimum length of a token, in bytes.
const MIN_LEN: usize = 16;

/// The hash of a token. Hashes are compared in constant time.
#[derive(Clone, Copy)]
pub(crate) struct Token(blake3::Hash);

/// Who may use the API.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Auth {
    pub(crate) token: Token,
    /// A proxy terminates TLS, so a plain connection says nothing about its client, not even on loopback.
    pub(crate) is_behind_proxy: bool,
}

impl Token {
    /// Ignores whitespace around the text, such as the newline of a file. An error says what was expected.
    pub(crate) fn new(text: &str) -> Result<Self, &'static str> {
        let text = text.trim();
        if text.len() < MIN_LEN || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(
                "expected at least 16 ASCII characters without spaces, as from `openssl rand -hex 16`",
            );
        }
        Ok(Self(blake3::hash(text.as_bytes())))
    }

    /// Checks that a request has this bearer token.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        match credentials(headers, "bearer") {
            Some(token) if self.matches(token.as_bytes()) => Ok(()),
            Some(_) => Err("the token is wrong"),
            None => Err("expected the header `Authorization: Bearer TOKEN`"),
        }
    }

    /// Returns whether a request has this token as its password of basic authentication. This does not prove where the
    /// request comes from: a browser also adds the password to the requests of other pages.
    pub(super) fn is_password(&self, headers: &HeaderMap) -> bool {
        let Some(encoded) = credentials(headers, "basic") else {
            return false;
        };
        let Ok(login) = BASE64_STANDARD.decode(encoded) else {
            return false;
        };

        // The login has the form `USER:PASSWORD`, and any user will do.
        let password = login.splitn(2, |byte| *byte == b':').nth(1);
        password.is_some_and(|password| self.matches(password))
    }

    fn matches(&self, token: &[u8]) -> bool {
        blake3::hash(token) == self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Token").finish_non_exhaustive()
    }
}

/// Returns what follows the scheme in the `Authorization` header, if the header has this scheme.
fn credentials<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a str> {
    let (found, credentials) = single_header(headers, AUTHORIZATION)?.split_once(' ')?;
    found.eq_ignore_ascii_case(scheme).then_some(credentials.trim())
}
