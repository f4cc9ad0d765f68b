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

/// Confirms that each member and each founder understands `version`. It asks all of them afresh, because a node can go
/// back to an older program after an earlier answer.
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

    // An older node is reported before a silent one, because it is known to need an upgrade.
    if !older.is_empty() {
        Err(VersionError::Older(older.join(", ")))
    } else if !silent.is_empty() {
        Err(VersionError::Unknown(silent.join("; ")))
    } else {
        Ok(())
    }
}

/// Returns whether one node understands `version`. The node need not be a founder yet.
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
    let members = running.members();

    let mut addrs = BTreeMap::new();
    for (_, host) in members.nodes() {
        addrs.insert(host.id(), host.addr.clone());
    }
    // A founder's present address replaces the one that it had when it became a member.
    for founder in &founders {
        addrs.insert(founder.id, founder.addr.to_string());
    }
    Ok(addrs)
}

/// Returns the highest version of the state that a node understands.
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
