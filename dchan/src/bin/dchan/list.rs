//! `dchan list`: lists a cluster's nodes, receivers, servers and problems.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
};

use dchan::{
    NodeEntry, NodeId, View,
    overview::{ChannelRow, CopyRow, ServiceRow, Snapshot, Trouble},
};
use serde::Serialize;

use crate::{
    args::ListArgs,
    escape::Escaped,
    exit::{Exit, Failure},
    founders::copies_table,
    node::{has_quorum, shut_down, start_viewer},
    output::write_to_stdout,
    service::service_of,
    stop::Stop,
    table::table,
};

/// In the membership view, a tap is a receiver of a hidden channel whose name has this prefix.
const TAP_PREFIX: &str = "\u{1}tap/";

/// Runs `dchan list`.
pub(crate) async fn run(args: ListArgs, stop: Stop) -> Result<Exit, Failure> {
    let node = start_viewer(&args.node, &stop).await?;
    // An error means that no node votes.
    let founders = node.founders().await.unwrap_or_default();
    let votes = founders.iter().map(|founder| founder.id).collect();
    let mut cluster = Cluster::new(&node.view().borrow(), node.id(), &args.with, &votes);
    // A leader that has lost its quorum stays in the view as the leader.
    let has_leader = has_quorum(&node);
    cluster.nodes.iter_mut().for_each(|listed| listed.leader &= has_leader);
    if args.with.is_empty() {
        let mut overview = node.overview();
        cluster.seen = Some(stop.unless_requested(overview.next()).await?.into());
    }
    shut_down(node).await;
    let text = if args.json {
        serde_json::to_string_pretty(&cluster).map(|text| text + "\n")
    } else {
        Ok(cluster.to_string())
    };
    let text = text.map_err(|error| Failure::new(Exit::Broken, error))?;
    write_to_stdout(text, &stop).await?;
    Ok(Exit::Done)
}

/// The list in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Debug, Serialize)]
struct Cluster {
    nodes: Vec<Node>,
    receivers: Vec<Receiver>,
    taps: Vec<Receiver>,
    servers: Vec<Server>,
    /// `None` if only some nodes are listed.
    #[serde(flatten)]
    seen: Option<Statistics>,
}

/// What `dchan top --json` shows, too.
#[derive(Debug, Serialize)]
struct Statistics {
    troubles: Vec<Trouble>,
    channels: Vec<ChannelRow>,
    services: Vec<ServiceRow>,
    copies: Vec<CopyRow>,
    hints: Vec<Trouble>,
}

impl From<Snapshot> for Statistics {
    fn from(Snapshot { troubles, channels, services, copies, hints, .. }: Snapshot) -> Self {
        Self { troubles, channels, services, copies, hints }
    }
}

#[derive(Debug, Serialize)]
struct Node {
    id: String,
    addr: String,
    leader: bool,
    votes: bool,
    tags: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct Receiver {
    channel: String,
    #[serde(flatten)]
    at: Location,
}

#[derive(Debug, Serialize)]
struct Server {
    service: String,
    #[serde(flatten)]
    at: Location,
}

/// Which receiver or server it is, and where.
#[derive(Debug, Serialize)]
struct Location {
    id: String,
    /// The id of the receiver's node.
    node: String,
    addr: String,
}

impl Cluster {
    /// The nodes with all of these tags, and what runs on them. Without the node of this command, `me`. `votes`: the
    /// founders.
    fn new(view: &View, me: NodeId, tags: &[(String, String)], votes: &BTreeSet<NodeId>) -> Self {
        let is_shown = |id: &NodeId| {
            let has_all =
                |entry: &NodeEntry| tags.iter().all(|(key, value)| entry.has_tag(key, value));
            *id != me && view.nodes.get(id).is_some_and(has_all)
        };
        let nodes = view.nodes.iter().filter(|(id, _)| is_shown(id)).map(|(id, entry)| Node {
            id: id.to_string(),
            addr: entry.addr.to_string(),
            leader: view.leader == Some(*id),
            votes: votes.contains(id),
            tags: shown_tags(entry),
        });
        let nodes = nodes.collect();
        let mut cluster =
            Self { nodes, receivers: vec![], taps: vec![], servers: vec![], seen: None };
        for ((channel, id), node) in view.receivers.iter().filter(|(_, node)| is_shown(node)) {
            let addr =
                view.nodes.get(node).map_or_else(String::new, |entry| entry.addr.to_string());
            let at = Location { id: id.to_string(), node: node.to_string(), addr };
            if let Some(service) = service_of(channel) {
                cluster.servers.push(Server { service: service.into(), at });
            } else if let Some(tapped) = channel.as_str().strip_prefix(TAP_PREFIX) {
                cluster.taps.push(Receiver { channel: tapped.into(), at });
            } else {
                cluster.receivers.push(Receiver { channel: channel.as_str().into(), at });
            }
        }
        cluster.nodes.sort_by(|a, b| a.addr.cmp(&b.addr));
        cluster
    }
}

/// The tags that users have set.
fn shown_tags(entry: &NodeEntry) -> BTreeMap<String, String> {
    let shown = entry.tags.iter().filter(|(key, _)| !key.starts_with("dchan."));
    shown.map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows = vec![["NODE", "ID", ""].map(str::to_owned)];
        rows.extend(self.nodes.iter().map(|node| {
            let tags = node
                .tags
                .iter()
                .map(|(key, value)| format!("{}={}", Escaped(key), Escaped(value)));
            let role = match node {
                Node { leader: true, .. } => Some("leader"),
                Node { votes: true, .. } => Some("votes"),
                _ => None,
            };
            let notes = role.map(str::to_owned).into_iter().chain(tags);
            [node.addr.clone(), node.id.clone(), notes.collect::<Vec<_>>().join(" ")]
        }));
        f.write_str(&table(&rows))?;
        f.write_char('\n')?;
        let channels = self.receivers.iter().map(|one| (&*one.channel, &*one.at.addr));
        if self.receivers.is_empty() {
            writeln!(f, "No channel has a receiver.")?;
        } else {
            f.write_str(&table(&by_name(["CHANNEL", "RECEIVERS", "AT"], channels)))?;
        }
        if !self.taps.is_empty() {
            f.write_char('\n')?;
            let taps = self.taps.iter().map(|one| (&*one.channel, &*one.at.addr));
            f.write_str(&table(&by_name(["CHANNEL", "TAPS", "AT"], taps)))?;
        }
        if !self.servers.is_empty() {
            f.write_char('\n')?;
            let services = self.servers.iter().map(|one| (&*one.service, &*one.at.addr));
            f.write_str(&table(&by_name(["SERVICE", "SERVERS", "AT"], services)))?;
        }
        if let Some(seen) = &self.seen {
            f.write_str(&copies_table(&seen.copies))?;
            f.write_str(&replicated_table(&seen.channels))?;
        }
        let troubles = self.seen.iter().flat_map(|seen| seen.troubles.iter().chain(&seen.hints));
        troubles.enumerate().try_for_each(|(at, trouble)| {
            let Trouble { what, todo, .. } = trouble;
            f.write_str(if at == 0 { "\n" } else { "" })?;
            writeln!(f, "{}: {}", Escaped(what), Escaped(todo))
        })
    }
}

/// The replicated queues as a table, after an empty line. It is empty if there are none.
fn replicated_table(channels: &[ChannelRow]) -> String {
    let mut rows =
        vec![["REPLICATED QUEUE", "WAITING", "DELAYED", "RUNNING", "FAILED"].map(str::to_owned)];
    rows.extend(channels.iter().filter(|row| row.replicated).map(|row| {
        let counts = [row.waiting, row.later.unwrap_or(0), row.running.unwrap_or(0), row.failed];
        let [waiting, delayed, running, failed] = counts.map(|count| count.to_string());
        [Escaped(&row.name).to_string(), waiting, delayed, running, failed]
    }));
    if rows.len() == 1 {
        String::new()
    } else {
        format!("\n{}", table(&rows))
    }
}

/// A row for each name, with how many there are of it, and their addresses.
fn by_name<'a>(head: [&str; 3], all: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<[String; 3]> {
    let mut names = BTreeMap::<&str, Vec<&str>>::new();
    all.for_each(|(name, addr)| names.entry(name).or_default().push(addr));
    let rows = names.into_iter().map(|(name, mut at)| {
        at.sort_unstable();
        let count = at.len().to_string();
        at.dedup();
        [Escaped(name).to_string(), count, at.join(" ")]
    });
    [head.map(str::to_owned)].into_iter().chain(rows).collect()
}
