// Nodes, and what runs on them. In a snapshot, the `name` of a node is its address.

const nodeColumn = (head = "Node") => textColumn(head, (row) => nodeName(row.node), { cell: (row) => nodeWithAddress(row.node) });

const nodeBadge = (node) => node.silent ? badge(`silent ${time(node.silent)}`, "level2") : badge(`up ${time(node.up)}`, "good");
const seenBy = (node) => node.of > 0 && `${node.hears} of ${node.of}`;

function roleOf(node) {
  if (node.leads) return "leader";
  return node.votes ? "voter" : "";
}

/** How far a node's copy of the replicated queues is. Empty if it has none. */
function copyOf({ name }) {
  const copy = snapshot.copies.find(({ node }) => node === name);
  if (!copy) return "";
  // Operators wait for "in step" before they give up another copy, which is safe only once this one votes.
  if (copy.state === "in-step" && !copy.votes) return "no vote yet";
  return copy.state.replace("-", " ") + (copy.leads ? ", leads" : "");
}

/** All workers, servers and relays, each with the name of its channel, service or outbox. */
const allWorkers = () => snapshot.channels.flatMap(({ name, workers }) => workers.map((worker) => ({ ...worker, name })));
const allServers = () => snapshot.services.flatMap(({ name, servers }) => servers.map((server) => ({ ...server, name })));
const allRelays = () => snapshot.outboxes.flatMap(({ name, relays }) => relays.map((node) => ({ node, name })));

function nodesCard() {
  const work = Map.groupBy([...allWorkers(), ...allServers(), ...allRelays()], (part) => part.node);
  const workOf = (node) => [...new Set(work.get(node.name)?.map((part) => part.name))].join(", ");
  const hasOthers = snapshot.nodes.length > 1;

  return tableCard({
    id: "nodes",
    title: "Nodes",
    rows: snapshot.nodes.toSorted((a, b) => b.votes - a.votes || compare(nodeName(a.name), nodeName(b.name))),
    keyOf: (node) => node.name,
    troubles: (node) => troublesOf(`node/${node.name}`),
    words: (node) => [node.name, node.display_name, workOf(node)],
    columns: [
      textColumn("Node", (node) => nodeName(node.name), { css: "wide", cell: (node) => nodeWithAddress(node.name) }),
      { head: "State", css: "", value: (node) => node.silent || -node.up, cell: nodeBadge },
      work.size > 0 && textColumn("Works on", workOf, { css: "from700" }),
      { head: "Role", hint: "The founders vote, and elect a leader", css: "from500", value: roleOf, cell: roleOf },
      snapshot.copies.length > 0 && { head: "Copy of queues", field: "copy", css: "from700", value: copyOf, cell: copyOf },
      hasOthers && numberColumn("Round trip", "trip", { format: millis, css: "from850", hint: "From the node that serves this page" }),
      hasOthers && { head: "Seen by", hint: "How many of the nodes that connect to it reach it", css: "number from1000", cell: seenBy },
      { head: "Version", css: "number from1000", value: (node) => node.version, cell: (node) => node.version },
    ],
  });
}

function nodeView({ name: addr }) {
  const node = nodesByAddress.get(addr);
  if (!node) return missingView("nodes", addr);

  const figures = facts([
    ["Address", addr],
    ["Role", roleOf(node)],
    ["Copy of queues", copyOf(node)],
    ["Round trip", node.trip && millis(node.trip)],
    ["Seen by", seenBy(node)],
    ["Version", node.version],
    ["Relays", allRelays().filter((relay) => relay.node === addr).map((relay) => relay.name).join(", ")],
  ]);
  const links = tableCard({
    id: "links",
    title: "Faulty connections",
    rows: node.links,
    keyOf: (link) => link.node,
    columns: [nodeColumn("From"), textColumn("State", (link) => link.what), numberColumn("Drops/h", "cuts", { css: "from500" })],
  });

  const troubles = troublesOf(`node/${addr}`);
  const isHere = (part) => part.node === addr;
  const channelColumn = textColumn("Works on", (row) => row.name, { cell: (row) => channelLink(row.name) });
  const content = [
    problemsCard(troubles),
    card({ id: "facts" }, figures),
    workersCard(allWorkers().filter(isHere), channelColumn, ({ name }) => `channel/${name}`, troubles),
    serversCard(allServers().filter(isHere), serviceColumn()),
    singletonsCard(snapshot.singletons.filter(isHere)),
    links,
  ];
  return { section: "nodes", title: nodeName(addr), badges: nodeBadge(node), content };
}

function singletonsCard(rows) {
  return tableCard({
    id: "singletons",
    title: "Singletons",
    rows,
    keyOf: (row) => row.name,
    words: (row) => [row.name, row.node, nodeName(row.node)],
    columns: [textColumn("Singleton", (row) => row.name), nodeColumn("Held by")],
  });
}
