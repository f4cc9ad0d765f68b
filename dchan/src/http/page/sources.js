// Where jobs come from: batches, schedules, topics and outboxes.

/** A snapshot has at most this many schedules of a queue. */
const MAX_SCHEDULES = 50;

const queueColumn = (css) => textColumn("Queue", (row) => row.channel, { css, cell: (row) => channelLink(row.channel) });

function batchesCard(rows, first) {
  const finished = (batch) => batch.done + batch.failed + batch.removed;
  // An idle batch may lack any number of members, so it must not look complete.
  const progressCell = (batch) => batch.idle !== null ? soft("not closed") : [
    meter({ done: batch.done / batch.total, failed: batch.failed / batch.total, delayed: batch.removed / batch.total }),
    el("strong.percent", percent(finished(batch), batch.total)),
  ];
  const nameCell = (batch) => el("div.stack",
    batch.queue ? channelLink(batch.queue) : soft("deleted queue"),
    el("small", line(batch.id)));

  return tableCard({
    id: "batches",
    title: "Unfinished batches",
    aside: lastSeenBadge(),
    rows,
    first,
    total: rows === snapshot.batches ? snapshot.batch_count : rows.length,
    keyOf: (batch) => batch.id,
    words: (batch) => [batch.id, batch.queue],
    columns: [
      textColumn("Queue and batch", (batch) => batch.queue, { cell: nameCell }),
      textColumn("Progress", (batch) => finished(batch) / batch.total, { cell: progressCell }),
      numberColumn("Done", "done", { css: "from500" }),
      numberColumn("Failed", "failed", { css: "from500" }),
      rows.some((batch) => batch.removed) && numberColumn("Removed", "removed", { css: "from850" }),
      numberColumn("Total", "total"),
      { head: "State", hint: "A batch is open until it has its follow-up", css: "from700", cell: batchBadge },
    ],
  });
}

function batchBadge({ restored, idle, abandoned, closed }) {
  if (restored) return badge("restored", "level1");
  if (idle !== null) return badge(`open, idle for ${time(idle)}`, abandoned && "level1");
  return badge(closed ? "follow-up waits" : "open");
}

function schedulesCard(queues) {
  const rows = dispatchRows(queues, "schedules");
  const mayLackSome = queues.some((queue) => queue.dispatch.schedules.length >= MAX_SCHEDULES);
  // Schedules of different queues can have one name, so a screen without the column has the queue below the name.
  const isOfOneQueue = Boolean(route().name);
  const nameCell = (row) => el("div.stack",
    line(row.name),
    !isOfOneQueue && el("small.below700", channelLink(row.channel)),
    el("small", line(row.timing)),
    el("small.fault", row.problem));
  const lastJobCell = ({ channel, last_job: id, last_status }) =>
    id && el("a", { href: jobAddress({ channel, id }) }, last_status || "unknown");

  return tableCard({
    id: "schedules",
    title: "Schedules",
    aside: lastSeenBadge() || (mayLackSome && soft(`At most ${MAX_SCHEDULES} of each queue`)),
    rows,
    keyOf: (row) => `${row.channel} ${row.name}`,
    words: (row) => [row.name, row.channel],
    columns: [
      textColumn("Schedule", (row) => row.name, { cell: nameCell }),
      !isOfOneQueue && queueColumn("from700"),
      { head: "Next tick", css: "number", value: (row) => row.next, cell: nextTickCell },
      { head: "Last job", css: "from500", cell: lastJobCell },
      numberColumn("Skipped", "skipped", { css: "from850", hint: "Ticks in a row that added no job" }),
      buttonColumn(scheduleButtons),
    ],
  });
}

function nextTickCell({ paused, next }) {
  if (paused) return badge("paused", "level1");
  return next === null || lacksLeader() ? UNKNOWN : el("span", { title: date(feed.heard + next * 1000) }, `in ${time(next)}`);
}

function scheduleButtons({ channel, name: schedule, paused }) {
  const button = (label, act) => actionButton(label, { act, channel, schedule });
  return [paused ? button("Resume", "resume-schedule") : button("Pause", "pause-schedule"), button("Run now", "run-schedule")];
}

function topicsCard() {
  return tableCard({
    id: "topics",
    title: "Topics",
    aside: lastSeenBadge() || soft("Since the leader's election"),
    rows: snapshot.topics,
    keyOf: (topic) => topic.name,
    words: (topic) => [topic.name],
    columns: [
      textColumn("Topic", (topic) => topic.name === "*" ? "all others" : topic.name),
      numberColumn("Events", "published"),
      numberColumn("No subscriber", "unrouted", { hint: "Events that reached no queue" }),
      numberColumn("Last event", "published_ago", { format: ago, css: "from500" }),
    ],
  });
}

function subscriptionsCard(queues) {
  return tableCard({
    id: "subscriptions",
    title: "Subscriptions",
    aside: lastSeenBadge(),
    rows: dispatchRows(queues, "subscriptions"),
    total: sum(queues.map((queue) => queue.dispatch.subscription_count)),
    keyOf: (row) => `${row.channel} ${row.pattern}`,
    words: (row) => [row.pattern, row.channel],
    columns: [
      textColumn("Pattern", (row) => row.pattern, { css: "code" }),
      !route().name && queueColumn(),
      { head: "If the queue is full", css: "from500", cell: (row) => row.may_miss ? "it misses the event" : "the publish fails" },
      numberColumn("Missed", "missed"),
    ],
  });
}

const workingRelays = ({ relays, faults }) => relays.length - Object.keys(faults).length;
/** A table that no relay can read must not look empty. */
const ifRead = (outbox, field) => workingRelays(outbox) > 0 || outbox[field] ? outbox[field] : null;

function outboxesCard() {
  const relaysCell = (outbox) => `${workingRelays(outbox)} of ${outbox.relays.length}`;
  return tableCard({
    id: "outboxes",
    title: "Outboxes",
    rows: snapshot.outboxes,
    keyOf: (outbox) => outbox.name,
    words: (outbox) => [outbox.name],
    troubles: (outbox) => troublesOf(`outbox/${outbox.name}`),
    columns: [
      textColumn("Table", (outbox) => outbox.name, { cell: ({ name }) => line(name, address(`outbox/${name}`)) }),
      { head: "Working relays", field: "relays", css: "number from500", cell: relaysCell },
      numberColumn("Relayed", "relayed", { css: "from700" }),
      numberColumn("Oldest row", "oldest", { format: time, value: (outbox) => ifRead(outbox, "oldest") }),
      numberColumn("Errors", "failed", { hint: "Rows that cannot be pushed", value: (outbox) => ifRead(outbox, "failed") }),
    ],
  });
}

function outboxView({ name }) {
  const outbox = snapshot.outboxes.find((row) => row.name === name);
  if (!outbox) return missingView("outboxes", name);

  const figures = facts([
    ["Relayed", whole(outbox.relayed)],
    ["Duplicates", whole(outbox.duplicates)],
    ["Oldest row", outbox.oldest && time(outbox.oldest)],
    ["Rows with errors", outbox.failed && whole(outbox.failed)],
  ]);
  const relays = tableCard({
    id: "relays",
    title: "Relays",
    rows: outbox.relays.map((node) => ({ node, fault: outbox.faults[node] })),
    keyOf: (relay) => relay.node,
    columns: [nodeColumn(), { head: "State", css: "text", cell: ({ fault }) => fault ? el("p.fault", fault) : badge("working", "good") }],
  });
  const held = Object.entries(outbox.held);

  const content = [
    problemsCard(troublesOf(`outbox/${name}`)),
    card({ id: "facts" }, figures),
    relays,
    held.length > 0 && card({ title: "Rows that must wait" }, facts(held)),
  ];
  return { section: "outboxes", title: name, content };
}
