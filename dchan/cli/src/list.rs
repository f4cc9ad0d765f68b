//! `dchan list`: lists a cluster's nodes, receivers, servers and problems.
//!
//! The list has two sources. The membership *view* has the nodes and their receivers, including the *taps*, which get
//! copies of a channel's messages. The *overview*, which `dchan top` shows too, asks the nodes for their statistics. It
//! adds the *troubles* (problems, with advice), the *hints* (advice on what works, or is under way), and the state
//! of each founder's *copy* of the replicated queues.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
};

use dchan::{
    NodeEntry, NodeId, View,
    internal::node_name,
    overview::{ChannelRow, CopyRow, ServiceRow, Snapshot, Trouble},
};
use dchan_core::internal::escape_json;
use serde::Serialize;

use crate::{
    args::ListArgs,
    escape::{Escaped, Name},
    exit::{Exit, Failure},
    founders::replicas_table,
    node::{has_quorum, shut_down, start_viewer},
    output::write_to_stdout,
    service::service_of,
    stop::Stop,
    table::table,
};

/// In the membership view, a tap is a receiver of a hidden channel whose name has this prefix.
const TAP_PREFIX: &str = "\u{1}tap/";
/// A process that has subjects open is a receiver of a hidden channel with this prefix, to which nothing is sent.
const PUBLISHERS_PREFIX: &str = "\u{1}subjects/";

/// Runs `dchan list`.
pub(crate) async fn run(args: ListArgs, stop: Stop) -> Result<Exit, Failure> {
    let node = start_viewer(&args.node, &stop).await?;

    // An error means that no node votes.
    let founders = node.founders().await.unwrap_or_default();
    let founder_ids = founders.iter().map(|founder| founder.id).collect();
    let mut cluster = Cluster::new(&node.view().borrow(), node.id(), &args.with, &founder_ids);

    // A leader that has lost its quorum stays in the view as the leader.
    if !has_quorum(&node) {
        for listed in &mut cluster.nodes {
            listed.leader = false;
        }
    }

    // The statistics are those of the whole cluster, so they do not fit a list of only some nodes.
    if args.with.is_empty() {
        let mut overview = node.overview();
        let snapshot = stop.unless_stopped(overview.next()).await?;
        cluster.statistics = Some(snapshot.into());
    }
    shut_down(node).await;

    let text = if args.json {
        let json = serde_json::to_string_pretty(&cluster)
            .map_err(|error| Failure::new(Exit::Broken, error))?;
        escape_json(json) + "\n"
    } else {
        cluster.to_string()
    };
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
    statistics: Option<Statistics>,
}

/// The parts of the overview that the list includes. `dchan top --json` shows them, too.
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
    /// Empty if the node has no name.
    display_name: String,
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

/// The id of a receiver or server, and its node.
#[derive(Debug, Serialize)]
struct Location {
    id: String,
    /// The id of the receiver's node.
    node: String,
    addr: String,
}

impl Cluster {
    /// Lists the nodes that have all of these tags, and what runs on them. Leaves out `me`, the node of this command.
    fn new(
        view: &View,
        me: NodeId,
        tags: &[(String, String)],
        founders: &BTreeSet<NodeId>,
    ) -> Self {
        let mut shown = BTreeMap::new();
        let mut nodes = Vec::new();
        for (id, entry) in view.nodes.iter() {
            let has_all_tags = tags.iter().all(|(key, value)| entry.has_tag(key, value));
            if *id == me || !has_all_tags {
                continue;
            }

            shown.insert(*id, entry);
            nodes.push(Node {
                id: id.to_string(),
                addr: entry.addr.to_string(),
                display_name: node_name(entry).into(),
                leader: view.leader == Some(*id),
                votes: founders.contains(id),
                tags: shown_tags(entry),
            });
        }
        nodes.sort_by(|a, b| a.addr.cmp(&b.addr));

        // In the view, servers and taps are receivers too. The names of their channels tell them apart.
        let mut receivers = Vec::new();
        let mut taps = Vec::new();
        let mut servers = Vec::new();
        for ((channel, id), node) in view.receivers.iter() {
            let Some(entry) = shown.get(node) else {
                continue;
            };

            let at = Location {
                id: id.to_string(),
                node: node.to_string(),
                addr: entry.addr.to_string(),
            };
            if let Some(service) = service_of(channel) {
                servers.push(Server { service: service.into(), at });
            } else if let Some(tapped) = channel.as_str().strip_prefix(TAP_PREFIX) {
                taps.push(Receiver { channel: tapped.into(), at });
            } else if !channel.as_str().starts_with(PUBLISHERS_PREFIX) {
                receivers.push(Receiver { channel: channel.as_str().into(), at });
            }
        }

        Self { nodes, receivers, taps, servers, statistics: None }
    }
}

/// The tags that users have set.
fn shown_tags(entry: &NodeEntry) -> BTreeMap<String, String> {
    let shown = entry.tags.iter().filter(|(key, _)| !key.starts_with("dchan."));
    shown.map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&nodes_table(&self.nodes))?;

        f.write_char('\n')?;
        if self.receivers.is_empty() {
            writeln!(f, "No channel has a receiver.")?;
        } else {
            let receivers =
                self.receivers.iter().map(|receiver| (receiver.channel.as_str(), &receiver.at));
            f.write_str(&table_by_name(["CHANNEL", "RECEIVERS", "AT"], receivers))?;
        }

        if !self.taps.is_empty() {
            f.write_char('\n')?;
            let taps = self.taps.iter().map(|tap| (tap.channel.as_str(), &tap.at));
            f.write_str(&table_by_name(["CHANNEL", "TAPS", "AT"], taps))?;
        }

        if !self.servers.is_empty() {
            f.write_char('\n')?;
            let servers = self.servers.iter().map(|server| (server.service.as_str(), &server.at));
            f.write_str(&table_by_name(["SERVICE", "SERVERS", "AT"], servers))?;
        }

        let Some(Statistics { copies, channels, troubles, hints, .. }) = &self.statistics else {
            return Ok(());
        };
        f.write_str(&replicas_table(copies))?;
        f.write_str(&queues_table(channels))?;

        if !troubles.is_empty() || !hints.is_empty() {
            f.write_char('\n')?;
        }
        for trouble in troubles.iter().chain(hints) {
            writeln!(f, "{}: {}", Escaped(&trouble.what), Escaped(&trouble.todo))?;
        }
        Ok(())
    }
}

/// The nodes as a table, with their roles and tags in the last column.
fn nodes_table(nodes: &[Node]) -> String {
    let mut rows = vec![["NODE", "ID", "NAME", ""].map(str::to_owned)];
    for node in nodes {
        let mut notes = Vec::new();
        if node.leader {
            notes.push("leader".to_owned());
        } else if node.votes {
            notes.push("votes".to_owned());
        }
        for (key, value) in &node.tags {
            notes.push(format!("{}={}", Escaped(key), Escaped(value)));
        }

        let name = Escaped(&node.display_name).to_string();
        rows.push([node.addr.clone(), node.id.clone(), name, notes.join(" ")]);
    }
    table(&rows)
}

/// The queues as a table, after an empty line. It is empty if there are none.
fn queues_table(channels: &[ChannelRow]) -> String {
    if !channels.iter().any(|channel| channel.queue) {
        return String::new();
    }

    let head = ["QUEUE", "WAITING", "DELAYED", "RUNNING", "FAILED"];
    let mut rows = vec![head.map(str::to_owned)];
    for queue in channels.iter().filter(|channel| channel.queue) {
        rows.push([
            Name(&queue.name).to_string(),
            queue.waiting.to_string(),
            queue.later.unwrap_or(0).to_string(),
            queue.running.unwrap_or(0).to_string(),
            queue.failed.to_string(),
        ]);
    }
    format!("\n{}", table(&rows))
}

/// A table with a row for each name of a channel or service: the name, the number of its locations, and their addresses.
fn table_by_name<'a>(
    head: [&str; 3],
    locations: impl Iterator<Item = (&'a str, &'a Location)>,
) -> String {
    let mut addrs_by_name = BTreeMap::<&str, Vec<&str>>::new();
    for (name, location) in locations {
        addrs_by_name.entry(name).or_default().push(&location.addr);
    }

    let mut rows = vec![head.map(str::to_owned)];
    for (name, mut addrs) in addrs_by_name {
        // Several locations on one node all count, but its address is shown once.
        let count = addrs.len();
        addrs.sort_unstable();
        addrs.dedup();
        rows.push([Name(name).to_string(), count.to_string(), addrs.join(" ")]);
    }
    table(&rows)
}
