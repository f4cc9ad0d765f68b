// The first view: problems, the last hour, and the tables of queues and channels.

const STATES = ["waiting", "running", "delayed", "failed"];
const STATE_HINTS = {
  waiting: "Ready, and not yet delivered",
  running: "Being processed by a worker",
  delayed: "Due later: after a delay, a failed attempt or a batch",
  failed: "Refused, or without further attempts",
};

function overview() {
  const all = [...snapshot.troubles, ...snapshot.hints];
  const problems = problemsCard(all.filter(({ what, why, todo, on }) => matchesFilter([what, why, todo, ...on])));

  const queues = allQueues();
  if (queues.length) return [problems, activityCard(queues), queuesCard(queues, 10), batchesCard(snapshot.batches, 5)];

  const isUnused = !snapshot.channels.length && !snapshot.services.length && !all.length;
  return [problems, isUnused && welcomeCard(), channelsCard(), servicesCard(), nodesCard()];
}

function welcomeCard() {
  return card({ id: "welcome" },
    icon("queues"),
    el("h2", "No queues yet"),
    el("p.soft", prose("A queue appears here when a program opens it with `node.jobs`. Or try it in a terminal:")),
    el("pre", unbroken("seq 10 | dchan push numbers"), "\ndchan work numbers -- echo got {}"));
}

/** The last hour of these queues together, and their jobs in each state. */
function activityCard(queues) {
  const figures = STATES.map((state) => {
    const counts = queues.map((queue) => jobCount(queue, state));
    const text = counts.includes(null) ? UNKNOWN : whole(sum(counts));
    return el("div", { title: STATE_HINTS[state] },
      el("dt", el("i.dot", { class: state }), capitalized(state)),
      el("dd", { class: text === "0" && "zero" }, text));
  });

  const isIdle = queues.every((queue) => STATES.every((state) => jobCount(queue, state) === 0));
  const title = lacksLeader() ? "Jobs, as last seen" : "Jobs now";
  return el("div.activity", hourCard(queues), !isIdle && card({ id: "figures", title }, el("dl", figures)));
}

function hourCard(queues) {
  const heading = { id: "hour", title: lacksLeader() ? "Last hour, as last seen" : "Last hour" };
  const recorded = queues.filter((queue) => queue.past_done && queue.past_failed);
  if (!recorded.length) return card(heading, empty("The history is unknown until the queues have a leader."));

  const series = {
    done: hourOf(recorded.map((queue) => queue.past_done)),
    failed: hourOf(recorded.map((queue) => queue.past_failed)),
  };
  if (sum(series.done) + sum(series.failed) === 0) return card(heading, empty("No finished jobs are on record."));

  const legend = Object.entries(series).map(([name, hour]) =>
    el("span", el("i.dot", { class: name }), el("strong", whole(sum(hour))), ` ${name}`));
  return card({ ...heading, title: [heading.title, el("small", "jobs per minute")], aside: el("div.legend", legend) }, barChart(series));
}

function queuesCard(queues, first) {
  const nameCell = (queue) => el("div.stack", channelLink(queue.name), queue.paused && el("small.level1", "paused"));
  return tableCard({
    ...channelRows(queues),
    id: "queues",
    title: "Queues",
    aside: lastSeenBadge(),
    first,
    columns: [
      textColumn("Queue", (queue) => queue.name, { cell: nameCell }),
      stateColumn("waiting"),
      backlogColumn(queues),
      numberColumn("Oldest", "oldest", { format: time, css: "from850", hint: "For how long the oldest waiting job has been ready" }),
      stateColumn("running", "from500"),
      stateColumn("delayed", "from500"),
      stateColumn("failed"),
      numberColumn("Done/s", "out", { format: short, css: "from850" }),
      queues.some((queue) => queue.dispatch.at_most) && { head: "Bound", css: "from850", value: fullness, cell: boundCell },
      workersColumn("Workers"),
    ],
  });
}

function channelsCard() {
  const channels = plainChannels();
  return tableCard({
    ...channelRows(channels),
    id: "channels",
    title: "Channels",
    columns: [
      textColumn("Channel", (channel) => channel.name, { cell: (channel) => channelLink(channel.name) }),
      numberColumn("Sent/s", "in", { format: short, css: "from500" }),
      numberColumn("Received/s", "out", { format: short }),
      stateColumn("waiting"),
      backlogColumn(channels),
      numberColumn("Failed", "failed", { css: "from500", hint: "Given up within the last hour" }),
      workersColumn("Receivers"),
    ],
  });
}

/** What the tables of queues and of channels have in common. The busy ones come first. */
function channelRows(channels) {
  const loads = new Map(channels.map((channel) => [channel, loadOf(channel)]));
  return {
    rows: channels.toSorted((a, b) => loads.get(b) - loads.get(a)),
    keyOf: (channel) => channel.name,
    troubles: (channel) => troublesOf(`channel/${channel.name}`),
    words: ({ name, workers, reasons }) =>
      [name, ...workers.flatMap(({ node }) => [node, nodeName(node)]), ...reasons.map(({ reason }) => reason)],
  };
}

/** The order of magnitude of an hour's work. A finer measure would move the rows while somebody aims at one. */
function loadOf({ past_done, out, waiting, running }) {
  const done = past_done ? sum(past_done) : out * 3600;
  return Math.ceil(Math.log10(1 + sum([done, waiting, running])));
}

function stateColumn(state, css) {
  return numberColumn(capitalized(state), state === "delayed" ? "later" : state, {
    css,
    hint: STATE_HINTS[state],
    value: (queue) => jobCount(queue, state),
    href: (queue) => queue.queue && listAddress({ channel: queue.name, state }),
  });
}

function backlogColumn(channels) {
  if (!channels.some((channel) => channel.past.length)) return null;

  // A backlog of less than ten seconds of work is small.
  const cell = (channel) => sparkline(channel.past, 10 * channel.out + 10);
  return { head: "Trend", hint: "The number of those waiting, over the last hour", css: "from1000", cell };
}

function workersColumn(head) {
  const cell = ({ workers }) => firstOf(workers.map((worker) => worker.node), nodeLink) ?? el("span.zero", "none");
  return textColumn(head, (channel) => channel.workers.length, { field: "workers", css: "wide from700", cell });
}

/** Failed jobs do not count towards a bound. */
const unfinished = (queue) => sum(["waiting", "running", "delayed"].map((state) => jobCount(queue, state)));
const fullness = (queue) => queue.dispatch.at_most && unfinished(queue) / queue.dispatch.at_most;

function boundCell(queue) {
  const bound = queue.dispatch.at_most;
  if (!bound) return null;

  const level = worstLevel(troublesOf(`channel/${queue.name}`).filter((trouble) => trouble.kind === "queue-full"));
  const tone = level > 0 ? `level${level}` : "running";
  return el("div.stack",
    el("small", `${short(bound)}, ${percent(unfinished(queue), bound)} full`),
    meter({ [tone]: fullness(queue) }));
}
