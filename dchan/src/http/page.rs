//! The parts of the dashboard that a node's own server and an application's server share: its routes, the page with its
//! Content Security Policy, and the actions.

use hyper::{
    HeaderMap, Method, Request, StatusCode,
    header::{CONTENT_SECURITY_POLICY, HeaderName, HeaderValue},
};

#[cfg(feature = "queue")]
use super::browse::Question;
use super::{
    answers::{Answer, RequestBody, WRONG_METHOD, allowing, ok, read_body, starting, text},
    guard::is_json,
};
use crate::overview::{ActError, Action, Overview};

// The markup, the style and the script are served as one document, which needs no build and does not depend on its path.
const HTML: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/style.css");
const SCRIPT: &str = concat!(
    include_str!("page/elements.js"),
    include_str!("page/server.js"),
    include_str!("page/tables.js"),
    include_str!("page/cluster.js"),
    include_str!("page/jobs.js"),
    include_str!("page/main.js"),
);

/// The maximum size of an action in bytes. It names a queue, a job and a failure reason.
const MAX_ACTION_SIZE: usize = 128 << 10;

/// Allows the script and the style of the page by their hashes, which a test checks, its icon, and requests to this server.
/// Markup in the name of a job could do nothing, even if the page did not show it as text.
const POLICY: &str = "default-src 'none'; \
    script-src 'sha256-FhbF4Gm1lT506uCOPExNNjlgWC670P7G72mDGrn2Cfs='; \
    style-src 'sha256-QFYoV0cCQtjIRehz/3CF3h5n23bptFrzE5cO3yygKoc='; \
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

/// What a path of the dashboard means.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Route {
    Page,
    Events,
    Act,
    #[cfg(feature = "queue")]
    Browse(Question),
}

impl Route {
    pub(super) fn of(path: &str) -> Option<Self> {
        Some(match path {
            "/" => Self::Page,
            "/events" => Self::Events,
            "/act" => Self::Act,
            #[cfg(feature = "queue")]
            "/browse/list" => Self::Browse(Question::List),
            #[cfg(feature = "queue")]
            "/browse/find" => Self::Browse(Question::Find),
            #[cfg(feature = "queue")]
            "/browse/content" => Self::Browse(Question::Content),
            _ => return None,
        })
    }
}

/// Returns a refusal if the request has the wrong method. An action needs `POST`, and any other path `GET` or `HEAD`.
pub(super) fn refuse_method<B>(request: &Request<B>) -> Option<Answer> {
    let is_action = Route::of(request.uri().path()) == Some(Route::Act);
    let allowed = if is_action {
        &[Method::POST][..]
    } else {
        &[Method::GET, Method::HEAD]
    };
    if allowed.contains(request.method()) {
        return None;
    }
    Some(allowing(allowed, text(StatusCode::METHOD_NOT_ALLOWED, WRONG_METHOD)))
}

/// Returns the page, with its style and its script inside.
pub(super) fn page(has_actions: bool) -> Answer {
    let html = HTML
        .replace("{mode}", if has_actions { "actions" } else { "read-only" })
        .replace("{style}", STYLE)
        .replace("{script}", SCRIPT);

    let mut page = ok("text/html; charset=utf-8", html.into());
    page.headers_mut()
        .insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    page
}

/// Carries out the action in the body of a request. `overview` is `None` while the node is starting.
pub(super) async fn act(overview: Option<&Overview>, request: Request<RequestBody>) -> Answer {
    if !is_json(request.headers()) {
        return text(StatusCode::UNSUPPORTED_MEDIA_TYPE, "expected application/json");
    }
    let body = match read_body(request.into_body(), MAX_ACTION_SIZE).await {
        Ok(body) => body,
        Err((status, reason)) => return text(status, reason),
    };
    let action: Action = match serde_json::from_slice(&body) {
        Ok(action) => action,
        Err(error) => return text(StatusCode::BAD_REQUEST, error.to_string()),
    };

    let Some(overview) = overview else {
        return starting();
    };
    match overview.act(&action).await {
        Ok(done) => text(StatusCode::OK, done),
        Err(error @ ActError::NotFound(_)) => text(StatusCode::NOT_FOUND, error.to_string()),
        Err(error) => text(StatusCode::BAD_GATEWAY, error.to_string()),
    }
}

pub(super) fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in SECURITY_HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine, prelude::BASE64_STANDARD};
    use sha2::{Digest, Sha256};

    use super::*;

    #[test]
    fn the_policy_allows_the_script_and_the_style_of_the_page() {
        for (tag, inside) in [("script", SCRIPT), ("style", STYLE)] {
            assert!(HTML.contains(&format!("<{tag}>{{{tag}}}</{tag}>")));
            let expected =
                format!("{tag}-src 'sha256-{}'", BASE64_STANDARD.encode(Sha256::digest(inside)));
            assert!(POLICY.contains(&expected), "the policy must have {expected}");
        }
    }

    #[test]
    fn the_page_needs_nothing_from_elsewhere() {
        assert!(![HTML, STYLE, SCRIPT].concat().contains("://"), "an address of another server");
    }
}
