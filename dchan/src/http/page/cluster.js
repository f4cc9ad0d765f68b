// ---- Troubles

/** The level of the troubles of a row, and of each of its fields. In a dialog, those count that concern both. */
function levelsOf({ target, within = target }) {
  const troubles = snapshot.troubles.filter(({ on }) => on.includes(target) && on.includes(within));
  const highest = (some) => Math.max(0, ...some.map((trouble) => trouble.level));
  return { row: highest(troubles), of: (field) => highest(troubles.filter(({ cells }) => cells.includes(field))) };
}

function showTroubles(list, troubles) {
  sync(list, troubles, (trouble) => `${trouble.kind} ${trouble.on}`, ({ on }) =>
    create("li", create("span.mark"), create("span", on.length ? link(on[0]) : create("a")), create("span.todo"), create("span.why")),
  (li, { level, what, why, todo }) => {
    li.className = `level${level}`;
    setText(find(".mark", li), "!".repeat(level) || "i");
    setText(find("a", li), visible(what));
    setText(find(".why", li), visible(why));
    setText(find(".todo", li), visible(todo));
  });
}

// ---- The page

/** `newest` is the last snapshot that has come, at `heard`. While the page is frozen, it shows an older one. */
let snapshot, newest, heard, isFrozen = false;

const matches = (words) => words.toLowerCase().includes(filter.value.trim().toLowerCase());

/** How far a node's copy of the replicated queues is. Empty if it has none. */
function copyOf({ name }) {
  const copy = snapshot.copies?.find(({ node }) => node === name);
  if (copy?.state === "in-step" && !copy.votes) return "no vote yet";
  return copy ? copy.state.replace("-", " ") + (copy.leads ? ", leads" : "") : "";
}

function rowsOf(kind) {
  const nodes = (row) => (row.workers ?? row.servers ?? []).map((part) => part.node);
  const reasons = (row) => (row.reasons ?? []).map((part) => part.reason);
  return snapshot[`${kind}s`].map((row) =>
    ({ ...row, key: row.name, target: `${kind}/${row.name}`, words: [row.name, ...nodes(row), ...reasons(row)].join(" ") }));
}

function render() {
  if (!newest) return;
  if (!isFrozen) snapshot = newest;
  const { cluster, troubles } = snapshot;
  const critical = troubles.filter((trouble) => trouble.level > 1).length, warnings = troubles.length - critical;
  document.title = (troubles.length ? `(${troubles.length}) ` : "") + visible(cluster);
  setText(find("h1"), visible(cluster));
  setText(find("#summary"), troubles.length
    ? `${critical} critical, ${warnings} warning${warnings === 1 ? "" : "s"}` : "✓ No problems");
  const words = ({ what, why, todo, on }) => [what, why, todo, ...on].join(" ");
  showTroubles(find("#troubles"), troubles.concat(snapshot.hints ?? []).filter((trouble) => matches(words(trouble))));
  document.body.classList.toggle("replicated", snapshot.copies?.length > 0);
  for (const kind of ["channel", "service", "node"]) showTable(find(`#${kind}s`), kind, rowsOf(kind));
  showTable(find("#singletons"), "singleton",
    (snapshot.singletons ?? []).map((row) => ({ ...row, key: row.name, words: `${row.name} ${row.node}` })));
  showSource();
  showDetails();
}

/** Says where the numbers come from, or that they are old. */
function showSource() {
  if (!heard) return;
  const isOld = Date.now() - heard > 4000;
  const clock = new Date(heard).toLocaleTimeString();
  document.body.classList.toggle("old", isOld);
  setText(find("#source"), isOld ? `!! Stale data: no update since ${clock}. Is ${snapshot.from} running, and are you logged in?`
    : isFrozen ? "frozen" : `live from ${snapshot.from}`);
}

// ---- The dialog shows what the address names after its #, as `channel/pictures`.

function showDetails() {
  const view = target();
  const { kind, name } = view;
  if (!kind) return dialog.close();
  if (!dialog.open) dialog.showModal();
  const isOfJobs = kind === "jobs" || kind === "job";
  const row = rowsOf(isOfJobs ? "channel" : kind).find((row) => row.name === name);
  setText(find("#name"), visible(name || "All queues") + (row || isOfJobs ? "" : " no longer exists"));
  showTroubles(find(".troubles", dialog), snapshot.troubles.filter(({ on }) => kind !== "job" && on.includes(row?.target)));
  const pause = find("#pause");
  pause.hidden = !row?.queue || kind === "job";
  pause.onclick = () => act({ act: row.paused ? "resume" : "pause", channel: name });
  setText(pause, row?.paused ? "Resume" : "Pause");
  showJobs(view, row);
  find("#details").hidden = !row || isOfJobs;
  if (!row || isOfJobs) return;
  showFacts(kind, row);
  showChart(kind, row);
  showParts(kind, row);
  showReasons(row);
  showDispatch(row);
}

function showFacts(kind, row) {
  const { limits, held_back, held_back_by } = row.dispatch ?? {};
  const ofLimits = [{ head: "limits", text: () => limits },
    { head: "held back", text: () => held_back && `${short(held_back)} by ${held_back_by}` }];
  const facts = [...columns[kind], ...ofLimits].filter((column) => column.text && !column.isName && column.text(row));
  sync(find("dl"), facts, (column) => column.head, ({ head }) => create("div", create("dt", head), create("dd")),
    (fact, column) => setText(find("dd", fact), visible(column.text(row))));
}

function showChart(kind, { past }) {
  find("figure").hidden = !past?.length;
  if (!past?.length) return;
  const [what, format] = kind === "channel" ? ["waiting", short] : ["p99", millis];
  setText(find("#charted"), what);
  setText(find("#highest"), `peak ${format(Math.max(...past))}`);
  find("figure path").setAttribute("d", area(past, 10));
}

/** Shows the workers and servers of a channel, a service or a node. */
function showParts(kind, row) {
  const part = (one, name, target) => ({ ...one, name, target, key: target, within: row.target });
  const ofRow = (parts = []) => parts.map((one) => part(one, one.node, `node/${one.node}`));
  const onNode = (kind, parts) => rowsOf(kind).flatMap((whole) =>
    whole[parts].filter((one) => one.node === row.name).map((one) => part(one, whole.name, whole.target)));
  const isNode = kind === "node";
  const workers = isNode ? onNode("channel", "workers") : ofRow(row.workers);
  const arePlain = workers.every((worker) => !worker.places);
  showTable(find("#workers"), arePlain ? "receiver" : "worker", workers);
  showTable(find("#servers"), "server", isNode ? onNode("service", "servers") : ofRow(row.servers));
  showTable(find("#links"), "link", ofRow(row.links));
}

/** Shows the running jobs, priorities, groups and schedules of a replicated queue. */
function showDispatch({ name: channel, replicated, dispatch = {} }) {
  const show = (id, kind, key) => showTable(find(`#${id}`), kind,
    (dispatch[id] ?? []).map((row) => ({ ...row, key: `${channel} ${row[key]}`, channel, replicated })));
  show("running", "running", "id");
  show("priorities", "priority", "priority");
  show("groups", "group", "group");
  show("schedules", "schedule", "name");
}

/** Shows the failed jobs of a queue. */
function showReasons({ name: channel, replicated, reasons = [] }) {
  sync(find("#reasons"), reasons, ({ reason }) => `${channel} ${reason}`, ({ reason }) => {
    const group = create("div");
    const seen = () => ({ channel, reason, newest: group.newest }); // not those that have failed since
    const buttons = [actionButton("Retry all", () => ({ act: "retry", ...seen() })),
      actionButton("Discard all", () => ({ act: "discard", ...seen() }), "Confirm")];
    const head = create("h3", create("span"), create("span"));
    group.append(create("div.reason", head, create("span.buttons", ...buttons)), create("pre"), create("table"));
    return group;
  }, (group, { reason, count, jobs }) => {
    group.newest = jobs[0]?.id;
    const [failed, why] = find("h3", group).children;
    setText(failed, `${short(count)} failed: `);
    const lines = find("pre", group);
    lines.hidden = !reason.includes("\n");
    setText(why, lines.hidden ? visible(reason) : "");
    setText(lines, visibleLines(reason));
    showTable(find("table", group), "job", jobs.map((job) => ({ ...job, key: job.id, channel, replicated })));
  });
}
