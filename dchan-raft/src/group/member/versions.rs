//! Finds out whether the group can begin a later version of its state.

use std::collections::BTreeMap;

use dchan_core::NodeId;
use futures::future::join_all;

use super::engine::Engine;
use crate::group::{
    network::{
        AskError, ask,
        messages::{Request, Response},
    },
    status::VersionError,
};

/// Asks each member and each founder. An earlier answer would not do, as a node can go back to an older program.
pub(crate) async fn confirm(engine: &Engine, version: u32) -> Result<(), VersionError> {
    let nodes = nodes(engine).await.map_err(VersionError::Unknown)?;
    let answers = join_all(nodes.keys().map(|node| version_of(engine, *node))).await;
    let mut older = Vec::new();
    let mut silent = Vec::new();
    for (addr, answer) in nodes.into_values().zip(answers) {
        match answer {
            Ok(found) if found >= version => {}
            Ok(_) => older.push(addr),
            Err(error) => silent.push(format!("{addr}: {error}")),
        }
    }
    if !older.is_empty() {
        Err(VersionError::Older(older.join(", ")))
    } else if !silent.is_empty() {
        Err(VersionError::Unknown(silent.join("; ")))
    } else {
        Ok(())
    }
}

/// Asks one node, which need not be a founder yet.
pub(crate) async fn is_understood_by(
    engine: &Engine,
    node: NodeId,
    version: u32,
) -> Result<bool, String> {
    let found = version_of(engine, node).await.map_err(|error| error.to_string())?;
    Ok(found >= version)
}

/// Returns the addresses of the nodes that have a replica, or are about to get one.
async fn nodes(engine: &Engine) -> Result<BTreeMap<NodeId, String>, String> {
    let founders = engine.node.founders().await.map_err(|error| error.to_string())?;
    let running = engine.running().ok_or("the replica of the leader has stopped")?;
    let members = running.metrics(|now| now.membership_config.clone());
    let members = members.nodes().map(|(_, host)| (host.id(), host.addr.to_string()));
    Ok(members
        .chain(founders.iter().map(|founder| (founder.id, founder.addr.to_string())))
        .collect())
}

async fn version_of(engine: &Engine, node: NodeId) -> Result<u32, AskError> {
    if node == engine.node.id() {
        return Ok(engine.state_type.version);
    }
    let timing = engine.timing;
    match ask(&engine.node, node, &Request::Survey, timing.election_max, timing.request).await? {
        Response::Report(report) => Ok(report.version),
        _ => Err(AskError::UNEXPECTED),
    }
}
