//! Serves the dashboard, with its Content Security Policy and other security headers.

use bytes::Bytes;
use hyper::{
    HeaderMap,
    header::{CONTENT_SECURITY_POLICY, HeaderName, HeaderValue},
};

use super::answers::{Answer, ok};

/// One file, so that nothing needs to be built.
const PAGE: &str = include_str!("page.html");

/// Allows the script and the style of the page by their hashes, which a test checks, its icon, and requests to this server.
/// Markup in the name of a job could do nothing, even if the page did not show it as text.
const POLICY: &str = "default-src 'none'; \
    script-src 'sha256-o0y4A2chvP6KPrLGhHRUjzMGe95WTZczPzOO2lu7QNQ='; \
    style-src 'sha256-GQIkSQoSO1+yCkygpC4s0o00lmp9RHt4yCUFxEzw2B4='; \
    img-src data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// The headers of every response. They forbid content sniffing, framing, cross-origin use and caching.
const SECURITY_HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

pub(super) fn page() -> Answer {
    let mut page = ok("text/html; charset=utf-8", Bytes::from_static(PAGE.as_bytes()));
    page.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    page
}

/// Adds the rules for browsers.
pub(super) fn forbid_other_uses(headers: &mut HeaderMap) {
    for (name, value) in SECURITY_HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    /// As a policy has it.
    fn base64(bytes: &[u8]) -> String {
        const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let mut text = String::new();
        for part in bytes.chunks(3) {
            let number =
                (0..3).fold(0, |sum, at| sum << 8 | u32::from(*part.get(at).unwrap_or(&0)));
            let digits =
                (0..4).map(|at| char::from(DIGITS[(number >> (18 - 6 * at) & 63) as usize]));
            text.extend(digits.take(part.len() + 1));
            text.extend(std::iter::repeat_n('=', 3 - part.len()));
        }
        text
    }

    #[test]
    fn the_policy_allows_the_script_and_the_style_of_the_page() {
        assert_eq!(base64(b"light work"), "bGlnaHQgd29yaw==");
        for tag in ["script", "style"] {
            let (before, rest) = PAGE.split_once(&format!("<{tag}>")).unwrap();
            let (inside, after) = rest.split_once(&format!("</{tag}>")).unwrap();
            assert!(!before.contains(&format!("<{tag}")) && !after.contains(&format!("<{tag}")));
            let expected = format!("{tag}-src 'sha256-{}'", base64(&Sha256::digest(inside)));
            assert!(POLICY.contains(&expected), "the policy must have {expected}");
        }
    }

    #[test]
    fn the_page_needs_nothing_from_elsewhere() {
        assert!(!PAGE.contains("://"), "an address of another server");
    }
}
