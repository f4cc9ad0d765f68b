//! What release 0.4.0 (commit f675b896) added, and the traits that all public types and futures had in it.
//!
//! The three modules were generated from the documentation of that commit. For each auto trait, they have the weakest
//! bounds with which it compiled. Their functions are private and never called, so they are checked but make no code.

mod added;
mod opaque;
mod traits;

use std::collections::BTreeMap;

use dchan::core::{Propagator, tls::AuthorityError};
use dchan::raft::{FounderError, MissingFounders};
use dchan::{Addr, AddrError};
use tracing::Span;

use super::has;

struct OwnPropagator;

impl Propagator for OwnPropagator {
    fn traceparent(&self, span: &Span) -> Option<String> {
        None
    }
    fn set_parent(&self, span: &Span, traceparent: &str) {}
    fn add_link(&self, span: &Span, traceparent: &str) {}
    fn tracestate(&self, span: &Span) -> Option<String> {
        None
    }
    fn set_parent_with_state(&self, span: &Span, traceparent: &str, tracestate: Option<&str>) {}
    fn add_link_with_state(&self, span: &Span, traceparent: &str, tracestate: Option<&str>) {}
}

fn missing_founders(it: MissingFounders) -> BTreeMap<Addr, FounderError> {
    it
}

has!(Addr: for<'a> TryFrom<&'a str, Error = AddrError>);
has!(AuthorityError: From<rcgen::Error>);
