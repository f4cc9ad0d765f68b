//! The API for programs in other languages: pushing, publishing, sending, calling and listening.
//! `openapi.json` describes it.

mod backlog;
#[cfg(feature = "queue")]
mod batches;
mod body;
mod calls;
mod channels;
mod conversions;
#[cfg(feature = "queue")]
mod groups;
mod listener;
mod open_names;
mod params;
mod problem;
#[cfg(feature = "queue")]
mod queues;
mod route;
#[cfg(feature = "queue")]
mod schedules;
mod streams;
mod subjects;
#[cfg(feature = "queue")]
mod topics;

use std::sync::OnceLock;

use dchan_core::{Namespace, Node, in_trace_with_state, internal::escape_json};
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    body::{Body, Incoming},
    header::{HeaderName, HeaderValue},
};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use self::{
    body::JsonBody,
    calls::Call,
    channels::Listeners,
    route::{Route, Target},
    subjects::OpenSubjects,
};
pub(super) use self::{params::Params, problem::Problem};
use super::{
    Auth, HttpOnly,
    answers::{Answer, event_stream, ok, whole},
    connections::Exchange,
    guard::{Access, check_own_origin, single_header},
};

const DESCRIPTION: &str = include_str!("openapi.json");
const DESCRIPTION_PATH: &str = "/openapi.json";
/// All other paths of the API begin with one of these.
const PATH_PREFIXES: [&str; 5] = ["/queues/", "/topics/", "/batches/", "/channels/", "/calls/"];
const IDEMPOTENCY_KEY: &str = "idempotency-key";
const JSON: &str = "application/json";

#[derive(Debug)]
pub(super) struct Api {
    /// `None` if the API is off.
    pub(super) auth: Option<Auth>,
    /// The restriction of the whole server, if it has one.
    pub(super) only: Option<HttpOnly>,
    /// Empty while the node is starting.
    backend: OnceLock<Backend>,
    listeners: Listeners,
    subjects: OpenSubjects,
}

/// What the API uses of its node. It does not keep the node running.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) node: Node,
    #[cfg(feature = "queue")]
    pub(crate) replicated: std::sync::Weak<dchan_jobs::internal::Replicated>,
    #[cfg(feature = "queue")]
    pub(crate) replica_probe: queues::ReplicaProbe,
}

impl Api {
    pub(super) fn new(auth: Option<Auth>, only: Option<HttpOnly>) -> Self {
        Self {
            auth,
            only,
            backend: OnceLock::new(),
            listeners: Listeners::new(),
            subjects: OpenSubjects::new(),
        }
    }

    pub(super) fn attach(&self, backend: Backend) {
        self.backend.get_or_init(|| backend);
    }

    /// Closes the names that requests with a subject have opened, each when it is idle. Never returns.
    pub(super) async fn close_idle_names(&self) {
        self.subjects.close_idle().await;
    }

    /// Returns whether a request for this path goes to the API, even if the API is off or has no such route.
    pub(super) fn serves(path: &str) -> bool {
        path == DESCRIPTION_PATH || PATH_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
    }

    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        access: &Access,
        exchange: &Exchange,
    ) -> Answer {
        let warning = unused_part_warning(&request);
        let parent = traceparent(request.headers());
        let state = tracestate(request.headers());

        let answering = self.try_answer(request, access, exchange);
        let mut answer = in_trace_with_state(parent.as_deref(), Some(&state), answering)
            .await
            .unwrap_or_else(Problem::into_answer);

        if let Some(warning) = warning {
            answer.headers_mut().insert("dchan-warning", HeaderValue::from_static(warning));
        }
        answer
    }

    /// Returns why this founder could not stand in for another one. Returns `None` if it could, or if the node is no founder.
    pub(super) async fn why_replica_lags(&self) -> Option<String> {
        let backend = self.backend.get()?;

        // The founder that relays between the two may be the next one to stop.
        let indirect = match dchan_core::internal::indirect_founders(&backend.node).await {
            Ok(indirect) => indirect,
            Err(error) => return Some(format!("the founders are unknown: {error}")),
        };
        if let Some(addr) = indirect.first() {
            return Some(format!(
                "it has no direct connection to the founder {addr}: a DNS cache may still have an old address"
            ));
        }

        #[cfg(feature = "queue")]
        return queues::why_replica_lags(backend).await;
        #[cfg(not(feature = "queue"))]
        None
    }

    async fn try_answer(
        &self,
        request: Request<Incoming>,
        access: &Access,
        exchange: &Exchange,
    ) -> Result<Answer, Problem> {
        let (head, body) = request.into_parts();
        let Some(auth) = self.auth else {
            let advice = "the API is off: start the node with DCHAN_HTTP_TOKEN, or with `Builder::http_token`";
            return Err(Problem::new(StatusCode::NOT_FOUND, advice));
        };

        // The description is the only path that needs no token.
        if head.uri.path() == DESCRIPTION_PATH {
            Problem::check_method(&head.method, &[Method::GET, Method::HEAD])?;
            self.check_purpose(Some(HttpOnly::Read))?;
            return Ok(ok(JSON, DESCRIPTION.into()));
        }

        // `try_admit` counts the request against the server's limit of concurrent ones. The checks come first, so that
        // clients without access cannot use up that limit.
        check_access(auth, access, &head.headers)?;
        let admitted = exchange.try_admit().map_err(Problem::unavailable)?;

        let target = Target::of(head.uri.path())?;
        let route = target.route;
        Problem::check_method(&head.method, route.methods())?;
        self.check_purpose(route.purpose(&head.method))?;
        let name = parse_name(target.name)?;
        let params = Params::parse(head.uri.query())?;
        let Some(backend) = self.backend.get() else {
            return Err(Problem::unavailable("the node is starting"));
        };
        let refuses_body = matches!(route, Route::Limits | Route::Group(_) | Route::Schedule(_));
        if refuses_body && !body.is_end_stream() {
            return Err(Problem::invalid(
                "this path takes no body: its parameters go into the query",
            ));
        }

        let node = &backend.node;
        // Only the routes that await this future read and check the body.
        let body = JsonBody::read(&head.headers, body);
        match route {
            #[cfg(feature = "queue")]
            Route::Queue => queues::counts(backend, &name, params).await,
            #[cfg(feature = "queue")]
            Route::Jobs => queues::push(backend, name, params, &head.headers, body.await?).await,
            #[cfg(feature = "queue")]
            Route::Job => queues::job(backend, &name, target.item, params, &head.method).await,
            #[cfg(feature = "queue")]
            Route::Group(route) => {
                groups::answer(backend, &name, target.item, route, params, &head.method).await
            }
            #[cfg(feature = "queue")]
            Route::Schedule(route) => {
                schedules::answer(backend, &name, target.item, route, params).await
            }
            #[cfg(feature = "queue")]
            Route::Limits => queues::set_limits(backend, &name, params).await,
            #[cfg(feature = "queue")]
            Route::Publish => {
                topics::publish(backend, name, params, &head.headers, body.await?).await
            }
            #[cfg(feature = "queue")]
            Route::Batch => batches::counts(backend, name.as_str(), params).await,
            #[cfg(not(feature = "queue"))]
            Route::Queue
            | Route::Jobs
            | Route::Job
            | Route::Group(_)
            | Route::Schedule(_)
            | Route::Limits
            | Route::Publish
            | Route::Batch => Err(Problem::new(
                StatusCode::NOT_FOUND,
                "this program lacks the feature `queue` of dchan",
            )),
            Route::Send => channels::send(node, &name, params, body.await?).await,
            Route::Broadcast => self.broadcast(node, &name, params, body.await?).await,
            // The response to `HEAD` has no body, so it needs no receiver.
            Route::Events if head.method == Method::HEAD => {
                Ok(event_stream(futures::stream::empty()))
            }
            Route::Events => self.listen(node, &name, params, exchange).await,
            Route::Call => {
                let call = Call::new(node, &name, params, &head.headers, body.await?)?;
                call.answer(exchange, admitted).await
            }
        }
    }

    /// Broadcasts a message, or publishes it if the request has a subject.
    async fn broadcast(
        &self,
        node: &Node,
        name: &Namespace,
        mut params: Params,
        message: JsonBody,
    ) -> Result<Answer, Problem> {
        let within = params.timeout()?;
        let headers = params.headers()?;
        let subject = params.subject()?;
        params.finish()?;

        match subject {
            Some(subject) => {
                self.subjects.publish(node, name, &subject, headers, message, within).await
            }
            None => channels::broadcast(node, name, headers, message, within).await,
        }
    }

    /// Streams the messages of a channel, or only those that match if the request has a subject.
    async fn listen(
        &self,
        node: &Node,
        name: &Namespace,
        mut params: Params,
        exchange: &Exchange,
    ) -> Result<Answer, Problem> {
        let within = params.timeout()?;
        let pattern = params.subject()?;
        params.finish()?;

        match pattern {
            Some(pattern) => self.subjects.listen(node, name, &pattern, within, exchange).await,
            None => self.listeners.listen(node, name, within).await,
        }
    }

    /// Refuses a request unless the server is unrestricted, or is restricted to the request's `purpose`.
    fn check_purpose(&self, purpose: Option<HttpOnly>) -> Result<(), Problem> {
        match self.only {
            Some(only) if purpose != Some(only) => {
                Err(Problem::new(StatusCode::FORBIDDEN, only.refusal()))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the W3C header `traceparent`, whose trace goes on in what the request pushes, sends or calls.
fn traceparent(headers: &HeaderMap) -> Option<String> {
    let parent = single_header(headers, HeaderName::from_static("traceparent"))?;
    (!parent.is_empty()).then(|| parent.to_owned())
}

/// Returns the W3C header `tracestate`, which a client may split into several. It is empty if there is none.
fn tracestate(headers: &HeaderMap) -> String {
    let parts = headers.get_all("tracestate").iter().filter_map(|part| part.to_str().ok());
    parts.collect::<Vec<_>>().join(",")
}

/// Returns a warning if a part of the request has no effect, and is not refused either.
fn unused_part_warning(request: &Request<Incoming>) -> Option<&'static str> {
    // A client that relies on a key which has no effect could repeat its request unsafely.
    if request.method() == Method::POST
        && request.headers().contains_key(IDEMPOTENCY_KEY)
        && !has_route(request, &[Route::Jobs, Route::Publish])
    {
        return Some(
            "`Idempotency-Key` has no effect here: only a push or a publish is deduplicated",
        );
    }

    // Some clients send `{}` with every request. The routes that change many jobs refuse even that.
    if request.method() == Method::DELETE
        && !request.body().is_end_stream()
        && has_route(request, &[Route::Job])
    {
        return Some("the body has no effect here: the path alone names the job");
    }
    None
}

fn has_route(request: &Request<Incoming>, routes: &[Route]) -> bool {
    Target::of(request.uri().path()).is_ok_and(|target| routes.contains(&target.route))
}

/// Checks that the connection is safe for a token, that no web page of another origin has sent the request, and that it
/// has the token.
fn check_access(auth: Auth, access: &Access, headers: &HeaderMap) -> Result<(), Problem> {
    if matches!(access, Access::Unprotected) {
        let advice =
            "beyond loopback the API needs https, or --http-behind-proxy if a proxy does the TLS";
        return Err(Problem::new(StatusCode::FORBIDDEN, advice));
    }
    check_own_origin(headers).map_err(|why| Problem::new(StatusCode::FORBIDDEN, why))?;
    auth.token
        .check(headers)
        .map_err(|why| Problem::new(StatusCode::UNAUTHORIZED, why))
}

/// Parses the percent-encoded name of a queue, a topic, a batch, a channel or a service.
fn parse_name(encoded: &str) -> Result<Namespace, Problem> {
    let name = percent_decode_str(encoded).decode_utf8();
    let name = name.map_err(|_| Problem::invalid("the name is not UTF-8"))?;
    Namespace::new(&name).map_err(Problem::invalid)
}

pub(super) fn json(status: StatusCode, value: &Value) -> Answer {
    whole(status, JSON, escape_json(format!("{value}\n")))
}
