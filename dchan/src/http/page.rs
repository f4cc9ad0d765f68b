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

// The files of the script share one scope, and need no build.
const HTML: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/style.css");
const ICON: &str = include_str!("page/icon.svg");
const SCRIPT: &str = concat!(
    include_str!("page/elements.js"),
    include_str!("page/texts.js"),
    include_str!("page/addresses.js"),
    include_str!("page/server.js"),
    include_str!("page/snapshot.js"),
    include_str!("page/clicks.js"),
    include_str!("page/actions.js"),
    include_str!("page/widgets.js"),
    include_str!("page/charts.js"),
    include_str!("page/tables.js"),
    include_str!("page/problems.js"),
    include_str!("page/overview.js"),
    include_str!("page/queue.js"),
    include_str!("page/jobs.js"),
    include_str!("page/search.js"),
    include_str!("page/changes.js"),
    include_str!("page/sources.js"),
    include_str!("page/services.js"),
    include_str!("page/nodes.js"),
    include_str!("page/frame.js"),
    include_str!("page/main.js"),
);

/// The maximum size of an action in bytes. It names a queue, a job and a failure reason.
const MAX_ACTION_SIZE: usize = 128 << 10;

/// Allows only files of this server and requests to it. Markup in the name of a job could do nothing, even if the page did
/// not show it as text.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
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
    Snapshot,
    Events,
    Act,
    #[cfg(feature = "queue")]
    Browse(Question),
    #[cfg(feature = "queue")]
    Change,
}

impl Route {
    pub(super) fn of(path: &str) -> Option<Self> {
        Some(match path {
            "/" => Self::Page,
            "/snapshot" => Self::Snapshot,
            "/events" => Self::Events,
            "/act" => Self::Act,
            #[cfg(feature = "queue")]
            "/browse/list" => Self::Browse(Question::List),
            #[cfg(feature = "queue")]
            "/browse/find" => Self::Browse(Question::Find),
            #[cfg(feature = "queue")]
            "/browse/content" => Self::Browse(Question::Content),
            #[cfg(feature = "queue")]
            "/browse/search" => Self::Browse(Question::Search),
            #[cfg(feature = "queue")]
            "/browse/short-id" => Self::Browse(Question::ShortId),
            #[cfg(feature = "queue")]
            "/change" => Self::Change,
            _ => return None,
        })
    }

    /// Returns whether the route changes nothing. All others are closed on a dashboard that only reads.
    pub(super) fn only_reads(self) -> bool {
        match self {
            Self::Page | Self::Snapshot | Self::Events => true,
            Self::Act => false,
            #[cfg(feature = "queue")]
            Self::Browse(_) => true,
            #[cfg(feature = "queue")]
            Self::Change => false,
        }
    }
}

/// Returns a refusal if the request has the wrong method. An action needs `POST`, and any other path `GET` or `HEAD`.
pub(super) fn refuse_method<B>(request: &Request<B>) -> Option<Answer> {
    let is_action = Route::of(request.uri().path()).is_some_and(|route| !route.only_reads());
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

/// Returns the page, or the file of it that the query names.
///
/// A site's own policy may forbid inline scripts and styles. Unlike a relative path, a query finds them whether or not
/// the address of the page ends with a slash.
pub(super) fn page(query: Option<&str>, has_actions: bool) -> Answer {
    let mut page = match query {
        Some("file=script") => ok("text/javascript; charset=utf-8", SCRIPT.into()),
        Some("file=style") => ok("text/css; charset=utf-8", STYLE.into()),
        Some("file=icon") => ok("image/svg+xml", ICON.into()),
        _ => {
            let mode = if has_actions { "actions" } else { "read-only" };
            ok("text/html; charset=utf-8", HTML.replace("{mode}", mode).into())
        }
    };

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
    use super::*;

    #[test]
    fn the_page_needs_nothing_from_elsewhere() {
        // The namespace of SVG only looks like an address.
        let all = [HTML, STYLE, SCRIPT, ICON].concat().replace("http://www.w3.org/2000/svg", "");
        assert!(!all.contains("://"), "an address of another server");
    }
}
