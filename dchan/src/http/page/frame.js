// Chooses the view for the address, and puts the menu and the heading around it.
//
// A view is { section, title, badges, tools, content }. `section` is its entry in the menu.

/** The entries of the menu. One without rows is left out. `prefix` turns the name of a row into a problem's target. */
const SECTIONS = new Map(Object.entries({
  queues: { rows: allQueues, prefix: "channel/", content: () => queuesCard(allQueues()) },
  batches: { rows: () => snapshot.batches, count: () => snapshot.batch_count, content: () => batchesCard(snapshot.batches) },
  schedules: { rows: () => dispatchRows(allQueues(), "schedules"), content: () => schedulesCard(allQueues()) },
  topics: {
    rows: () => [...snapshot.topics, ...dispatchRows(allQueues(), "subscriptions")],
    count: () => snapshot.topics.length,
    content: () => [topicsCard(), subscriptionsCard(allQueues())],
  },
  outboxes: { rows: () => snapshot.outboxes, prefix: "outbox/", content: outboxesCard },
  singletons: { rows: () => snapshot.singletons, content: () => singletonsCard(snapshot.singletons) },
  channels: { rows: plainChannels, prefix: "channel/", content: channelsCard },
  services: { rows: () => snapshot.services, prefix: "service/", content: servicesCard },
  nodes: { rows: () => snapshot.nodes, prefix: "node/", content: nodesCard },
}));

const DETAIL_VIEWS = new Map(Object.entries({
  channel: channelView,
  jobs: listView,
  job: jobView,
  outbox: outboxView,
  service: serviceView,
  node: nodeView,
}));

function frame() {
  if (!snapshot) return el("main", empty(feed.error ? prose(`No data yet: ${feed.error}.`) : "Loading…"));

  const view = currentView();
  return [
    sidebar(view.section),
    el("main",
      banner(),
      heading(view),
      el("div.content", { key: `${view.section} ${view.title}` }, view.content),
      messageBox()),
  ];
}

/** Says on every view that its numbers are old, or that the cluster has stopped. */
function banner() {
  if (feed.error) {
    const text = `Stale data: no update since ${date(feed.heard)}. The cause: ${feed.error}.`;
    return el("p.banner.stale.level2", { role: "alert" }, prose(text));
  }
  if (!snapshot.troubles.some(isOutage)) return null;

  const text = lacksLeader()
    ? "The replicated queues have no leader. Pushes fail, no job begins, and their numbers are old or unknown. "
    : "The cluster has no quorum. New receivers, workers and nodes must wait. ";
  return el("p.banner.level2", { role: "alert" }, el("strong", "Outage: "), text, el("a", { href: address("nodes") }, "See the nodes"));
}

function currentView() {
  const { kind } = route();
  if (DETAIL_VIEWS.has(kind)) return DETAIL_VIEWS.get(kind)(route());

  const oninput = (event) => setFilter(event.target.value);
  const tools = searchField({ id: "filter", label: "Filter", shortcut: "/", value: filterText, oninput });
  if (!SECTIONS.has(kind)) return { section: "overview", title: "Overview", badges: problemSummary(), tools, content: overview() };

  const { rows, content } = SECTIONS.get(kind);
  const ifNone = lacksLeader() ? "None are known while the queues have no leader." : `There are no ${kind} at the moment.`;
  const cards = rows().length ? content() : card({}, empty(ifNone));
  return { section: kind, title: capitalized(kind), tools, content: [problemsCard(sectionTroubles(kind)), cards] };
}

/** The view of something that the snapshot does not have. Its problems may say why. */
function missingView(section, name) {
  const problems = problemsCard(troublesOf(`${route().kind}/${name}`));
  return { section, title: name, content: [problems, card({}, empty("No node reports this at the moment."))] };
}

const sectionTroubles = (name) => snapshot.troubles.filter((trouble) => SECTION_OF_PROBLEM[trouble.kind] === name);

function setFilter(text) {
  filterText = text;
  const input = find(".heading #filter");
  if (input && input.value !== text) input.value = text;
  render();
}

function sidebar(current) {
  const entry = (name, href, ...extras) =>
    el("a", { key: name, href, "aria-current": name === current ? "page" : null, onclick: () => setFilter("") },
      icon(name), el("span.label", capitalized(name)), extras);

  const entries = [entry("overview", "#")];
  for (const [name, section] of SECTIONS) {
    const rows = section.rows();
    if (!rows.length && name !== current) continue;

    const ofRows = section.prefix ? rows.flatMap((row) => troublesOf(section.prefix + row.name)) : [];
    const level = worstLevel([...ofRows, ...sectionTroubles(name)]);
    const count = section.count?.() ?? rows.length;
    entries.push(entry(name, address(name), level > 0 && mark(level), count > 0 && el("small", whole(count))));
  }

  return el("header.sidebar",
    el("div.brand",
      el("img", { src: "?file=icon", alt: "" }),
      el("div.stack", el("strong", line(snapshot.cluster)), el("small", HAS_ACTIONS ? "dchan cluster" : "dchan, read-only"))),
    el("nav", { "aria-label": "Views" }, entries),
    feedStatus());
}

function feedStatus() {
  let status = badge("Live", "good");
  if (feed.isFrozen) status = badge("Frozen", "level1");
  else if (feed.error) status = badge("Stale", "level2");
  else if (snapshot.troubles.some(isOutage)) status = badge("Outage", "level2");

  return el("div.feed",
    el("span", { role: "status", title: `From ${nodeName(snapshot.from)}` }, status),
    el("button", { id: "freeze", title: "Stops the updates of this page. Key: f", onclick: toggleFreeze },
      feed.isFrozen ? "Unfreeze" : "Freeze"));
}

function heading({ section, title, badges, tools }) {
  const field = { id: "find", label: "Find a job by id", shortcut: "j", required: "" };
  const hasJobs = snapshot.channels.some((channel) => channel.queue);
  return el("div.heading",
    DETAIL_VIEWS.has(route().kind) && el("a.parent", { href: address(section) }, capitalized(section)),
    el("h1", { tabindex: -1, dir: "auto" }, title),
    badges,
    el("div.tools", hasJobs && searchForm(field, (id) => address("job/", { id: id.trim() })), tools));
}
