// The view of one queue or channel.

/** The reasons of failed jobs, in the order in which the present view shows them. */
let shownReasons = [];

function channelView({ name }) {
  const channel = channelNamed(name);
  if (!channel) return missingView("queues", name);

  const troubles = troublesOf(`channel/${name}`);
  const workers = workersCard(channel.workers, nodeColumn(), ({ node }) => `node/${node}`, troubles);
  const backlog = channel.past.length > 0 && card({ id: "backlog", title: "Waiting" }, barChart({ waiting: hourOf([channel.past]) }));
  if (!isQueue(channel)) {
    return { section: "channels", title: name, content: [problemsCard(troubles), channelFacts(channel), workers, backlog] };
  }

  return queueFrame(name, "overview", [
    problemsCard(troubles),
    activityCard([channel]),
    queueFacts(channel),
    workers,
    reasonsCard(channel),
    batchesCard(snapshot.batches.filter((batch) => batch.queue === name)),
    backlog,
    schedulesCard([channel]),
    subscriptionsCard([channel]),
    el("div.pair", prioritiesCard(channel), groupsCard(channel)),
  ]);
}

/** What all views of a queue have around their content. The snapshot may not have the queue yet. */
function queueFrame(name, tab, content) {
  const queue = channelNamed(name);
  return {
    section: "queues",
    title: name,
    badges: queue?.paused && badge("paused", "level1"),
    tools: queue?.queue && pauseButton(queue),
    content: [queue?.queue && queueTabs(queue, tab), content],
  };
}

function queueTabs(queue, current) {
  const given = conditions();
  const hasConditions = Object.keys(given).length > 0;
  const { counts, counted_up_to: most } = loadedJobs();
  const tab = (name, href, count) =>
    el("a", { href, "aria-current": name === current ? "page" : null }, capitalized(name), count && badge(count));

  const states = STATES.map((state) => {
    // The snapshot does not count the selected jobs, and the server only those of a group, up to a limit.
    const count = counts?.[state] ?? (hasConditions ? null : jobCount(queue, state));
    let text = count === null ? !hasConditions && UNKNOWN : whole(count);
    if (most && count >= most) text = `${whole(most)}+`;
    return tab(state, listAddress({ channel: queue.name, state }, conditionsFor(state)), text);
  });
  states.push(tab("all", listAddress({ channel: queue.name, state: "all" }, given)));
  return el("nav", { id: "tabs", "aria-label": "Jobs by state" }, tab("overview", address(`channel/${queue.name}`)), states);
}

function queueFacts(queue) {
  const { limits, held_back, held_back_by, at_most, memory, disk } = queue.dispatch;
  return card({ id: "facts" }, facts([
    ["Pushed", `${short(queue.in)}/s`],
    ["Done", `${short(queue.out)}/s`],
    ["Oldest waiting", queue.oldest && time(queue.oldest)],
    ["Workers", !queue.workers.length && "none"],
    ["Sought after a failover", queue.sought && whole(queue.sought)],
    ["Limits", limits],
    ["Held back", held_back && `${whole(held_back)} by ${held_back_by}`],
    ["Unfinished", at_most && `${counted(unfinished(queue), "job")}, ${percent(unfinished(queue), at_most)} full`],
    ["Memory", memory && bytes(memory)],
    ["Disk", disk && bytes(disk)],
  ]));
}

function channelFacts(channel) {
  return card({ id: "facts" }, facts([
    ["Sent", `${short(channel.in)}/s`],
    ["Received", `${short(channel.out)}/s`],
    ["Waiting", whole(channel.waiting)],
    ["Running", channel.running && whole(channel.running)],
    ["Failed in the last hour", whole(channel.failed)],
  ]));
}

/** The workers of a channel or of a node. Of its `troubles`, a row has those that also concern the row's own target. */
function workersCard(rows, nameColumn, targetOf, troubles) {
  // Plain receivers have no slots.
  const hasWorkers = rows.some((worker) => worker.places);
  const columns = [
    slotsColumn("running", "from500"),
    rows.some((worker) => worker.job) && textColumn("Oldest job", (worker) => worker.job, { css: "code wide from850" }),
    numberColumn("Runtime", "age", { format: time, css: "from700" }),
    numberColumn("Done/min", "done", { format: short, css: "from500" }),
    numberColumn("Errors/min", "fails", { format: short, hint: "Failed attempts, including those that are retried" }),
  ];
  return tableCard({
    id: "workers",
    title: hasWorkers ? "Workers" : "Receivers",
    rows,
    first: 10,
    keyOf: targetOf,
    troubles: (worker) => troubles.filter((trouble) => trouble.on.includes(targetOf(worker))),
    columns: [nameColumn, ...hasWorkers ? columns : [numberColumn("Received/min", "done", { format: short })]],
  });
}

function slotsColumn(field, css) {
  const value = (row) => row[field] / (row.places || 1);
  const cell = (row) => row.places > 0 &&
    el("div.stack", el("small", `${whole(row[field])} of ${whole(row.places)}`), meter({ running: value(row) }));
  return { head: "Busy slots", field, css, value, cell };
}

function reasonsCard(queue) {
  if (!queue.reasons.length) return null;

  const href = listAddress({ channel: queue.name, state: "failed" });
  const aside = el("a", { href }, "List all");
  const others = queue.failed - sum(queue.reasons.map((reason) => reason.count));
  // Links scroll to this card, which takes the heading with the queue's name off the screen.
  const title = el("span", "Failed jobs of ", el("bdi", queue.name), " by reason");
  return card({ id: "reasons", title, count: whole(queue.failed), aside },
    keepOrder(queue.reasons).map((reason) => reasonGroup(queue, reason)),
    others > 0 && el("footer", `With other reasons, or not counted yet: ${counted(others, "job")}`));
}

/** The server sorts by count. Here, a row keeps its place while the view is open, so that one can aim at its buttons. */
function keepOrder(rows) {
  const placeOf = ({ reason }) => shownReasons.includes(reason) ? shownReasons.indexOf(reason) : shownReasons.length;
  const ordered = rows.toSorted((a, b) => placeOf(a) - placeOf(b));
  shownReasons = ordered.map((row) => row.reason);
  return ordered;
}

function reasonGroup({ name: channel }, { reason, count, jobs, cursor }) {
  // The cursor limits a change to the jobs that were counted.
  const seen = { channel, reason, cursor };
  const header = el("header",
    badge(counted(count, "job"), "failed"),
    el("pre", reason),
    buttons(
      !jobs.some(lacksMembers) && actionButton(`Retry ${exactJobs(count)}`, { act: "retry-shown", ...seen }),
      actionButton(`Discard ${exactJobs(count)}`, { act: "discard-shown", ...seen }, `Confirm: ${exactJobs(count)}`)));

  return el("div.reason", { key: reason }, header, jobs.length > 0 && table({
    id: `reason ${channel} ${reason}`,
    rows: jobs.map((job) => ({ ...job, channel, state: "failed" })),
    total: count,
    first: 3,
    keyOf: (job) => job.id,
    columns: [
      { head: "Latest jobs", css: "text code", cell: (job) => line(job.job || job.id, jobAddress(job)) },
      numberColumn("Attempts", "attempts", { css: "from500" }),
      numberColumn("Pushed", "ago", { format: ago, css: "from500" }),
      buttonColumn(jobButtons),
    ],
  }));
}

function prioritiesCard(queue) {
  return tableCard({
    id: "priorities",
    title: "Priorities",
    rows: queue.dispatch.priorities,
    keyOf: (row) => row.priority,
    columns: [
      textColumn("Priority", (row) => row.priority),
      numberColumn("Waiting", "waiting"),
      numberColumn("Oldest", "oldest", { format: time }),
    ],
  });
}

function groupsCard(queue) {
  return tableCard({
    id: "groups",
    title: "Largest groups",
    rows: dispatchRows([queue], "groups"),
    keyOf: (row) => row.group,
    columns: [
      textColumn("Group", (row) => row.group, { cell: (row) => line(row.group, listAddress(row)) }),
      numberColumn("Jobs", "jobs"),
    ],
  });
}
