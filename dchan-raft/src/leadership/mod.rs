//! The leader's duties: handling requests for the leader, removing nodes whose leases have expired, moving the vote of
//! a founder that has lost its data directory, and giving votes to listed founders that have never had one.

mod authorize;
mod duties;
mod listed_founders;
mod members;
mod quorum;
mod quorum_loss;
mod removal;
mod requests;
mod vote_transfer;
mod voters;

pub(crate) use duties::run;
pub(crate) use quorum::has_quorum;
pub(crate) use quorum_loss::QuorumLossReporter;
pub(crate) use requests::handle_request;
