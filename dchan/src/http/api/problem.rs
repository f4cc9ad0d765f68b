//! Errors as problem details (RFC 9457).

use std::fmt::Display;

use dchan_core::OpenError;
use hyper::{
    Method, StatusCode,
    header::{HeaderValue, WWW_AUTHENTICATE},
};
use serde_json::{Value, json};

use crate::http::answers::{Answer, WRONG_METHOD, allowing, retry_later, whole};

/// Why a request has failed. Only with the statuses 502 and 504 may it have had an effect.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    detail: String,
    /// The methods that the path allows. Empty unless the request's method is the problem.
    allowed: &'static [Method],
}

impl Problem {
    pub(crate) fn new(status: StatusCode, detail: impl Display) -> Self {
        Self { status, detail: detail.to_string(), allowed: &[] }
    }

    /// The request is malformed.
    pub(crate) fn invalid(detail: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// The request is well-formed, and what it asks for is refused.
    pub(crate) fn refused(detail: impl Display) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
    }

    /// The request has had no effect, and may succeed later.
    pub(crate) fn unavailable(detail: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    /// The request may have had an effect, or may still have one.
    pub(crate) fn unconfirmed(detail: impl Display) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, detail)
    }

    pub(crate) fn check_method(method: &Method, allowed: &'static [Method]) -> Result<(), Self> {
        if allowed.contains(method) {
            return Ok(());
        }
        Err(Self { allowed, ..Self::new(StatusCode::METHOD_NOT_ALLOWED, WRONG_METHOD) })
    }

    /// Whether there is an answer, but of a kind that the client has not asked for.
    pub(super) fn is_not_acceptable(&self) -> bool {
        self.status == StatusCode::NOT_ACCEPTABLE
    }

    /// Returns the JSON object that describes the problem.
    pub(super) fn details(&self) -> Value {
        let Self { status, detail, .. } = self;
        json!({"title": status.canonical_reason(), "status": status.as_u16(), "detail": detail})
    }

    pub(crate) fn into_answer(self) -> Answer {
        let Self { status, allowed, .. } = self;
        let body = self.details();
        let mut answer = whole(status, "application/problem+json", format!("{body}\n"));

        if status == StatusCode::UNAUTHORIZED {
            answer
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if status == StatusCode::SERVICE_UNAVAILABLE {
            answer = retry_later(answer);
        }
        allowing(allowed, answer)
    }
}

impl From<OpenError> for Problem {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Name(_) => Self::invalid(error),
            OpenError::Membership(cause) => Self::unavailable(cause),
            OpenError::NodeStopped => Self::unavailable(error),
            _ => Self::refused(error),
        }
    }
}
