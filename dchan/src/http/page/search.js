// The search in a list of jobs, and for a short id. A search runs once, in the steps that `selection.rs` describes.

/** The labels of the conditions, by their names in addresses and requests. */
const CONDITIONS = {
  contains: "Job contains",
  reason: "Error contains",
  group: "Group",
  batch: "Batch",
  "older-than": "Older than",
  "newer-than": "Newer than",
  "failed-for": "Failed for",
  retrying: "Retrying",
};
/** The conditions that can hold in only one state. */
const ONLY_IN_STATE = { "failed-for": "failed", retrying: "delayed" };
const PLACEHOLDERS = {
  contains: "text, key or header",
  batch: "id",
  "older-than": "e.g. 30d",
  "newer-than": "e.g. 2h",
};
const PAGE_JOBS = 50;
/** As in the server's excerpts: how many characters one has, and how many of them come before the match. */
const EXCERPT_CHARS = 80;
const LEADING_CHARS = 20;

/** The conditions that the present address has. */
const conditions = () => Object.fromEntries(Object.entries(route()).filter(([name, text]) => Object.hasOwn(CONDITIONS, name) && text));

const fitsState = (name, state) => state === "all" || (ONLY_IN_STATE[name] ?? state) === state;

/** The present conditions that a link to the list of another state keeps. */
const conditionsFor = (state) => Object.fromEntries(Object.entries(conditions()).filter(([name]) => fitsState(name, state)));

/** The parameters that select the jobs of the present list. */
function listSelection() {
  const { name: queue, state = "waiting" } = route();
  return { queue, state: state !== "all" && state, ...conditions() };
}

/** Whether the present view needs a scan. The leader has indexes only for a state, a group and a whole id. */
function isSearch() {
  const { kind, name, state, id = "" } = route();
  if (kind === "job") return !name && id.replaceAll("-", "").length < 32;
  return kind === "jobs" && (state === "all" || Object.keys(conditions()).some((name) => name !== "group"));
}

/** Lists the first `most` matches and counts all. Yields the result so far after each step, or else the error of `ask`. */
async function* scan(selection, most, signal) {
  const found = { jobs: [], matched: 0, scanned: 0, followUps: new Map() };
  let { from } = selection;
  do {
    const step = await ask(`browse/search?${query({ ...selection, from, list: most - found.jobs.length })}`, signal);
    if (signal.aborted) return;
    if (step.error) return yield step;

    found.jobs.push(...step.jobs);
    found.matched += step.matched;
    found.scanned += step.scanned;
    for (const job of step.follow_ups) found.followUps.set(job.id, job);

    from = step.next;
    yield { ...found, total: step.total, start: step.start, isPartial: Boolean(from) };
  } while (from);
}

async function* searchList(signal) {
  const selection = listSelection();
  const { after } = route();
  for await (const found of scan({ ...selection, after }, PAGE_JOBS, signal)) {
    yield { ...found, next: found.matched > PAGE_JOBS && found.jobs.at(-1).number };

    if (found.matched === 0 && !found.isPartial && !after) {
      yield { ...found, nearMiss: await ask(`browse/search?${query({ ...selection, "near-miss": true })}`, signal) };
    }
  }
}

/** Looks for a short id in each queue. Yields as `scan` does. */
async function* searchShortId(id, signal) {
  const cluster = await ask("snapshot", signal);
  if (cluster.error) return yield cluster;
  // A search in only some of the queues would say that the job does not exist.
  if (lacksLeader(cluster) || cluster.channels.some((channel) => channel.incomplete)) {
    return yield { error: "the queues have no leader", unconfirmed: true };
  }

  const jobs = [];
  for (const { name: queue } of cluster.channels.filter((channel) => channel.queue)) {
    let from;
    do {
      const step = await ask(`browse/short-id?${query({ queue, id, from })}`, signal);
      if (step.error) return yield step;

      jobs.push(...step.jobs.map((job) => ({ ...job, channel: queue })));
      if (jobs.length > PAGE_JOBS) return yield { error: `more than ${PAGE_JOBS} jobs have such an id: enter more of its digits` };
      yield { jobs, isPartial: true };
      from = step.next;
    } while (from);
  }
  yield { jobs };
}

function selectionForm(channel, state) {
  const given = conditions();
  const onsubmit = (event) => {
    event.preventDefault();
    const before = location.hash;
    location.hash = listAddress({ channel, state }, { ...given, ...editedConditions() });
    if (location.hash === before) loadJobs();
  };

  // `retrying` has no text, so a link sets it. Only an address has `failed-for`, as the age of a failed job says the same.
  const withText = Object.entries(CONDITIONS).filter(([name]) => name !== "retrying" && (given[name] || name !== "failed-for"));
  const fields = withText.map(([name, label]) => el("label", el("small", label), el("input", {
    type: "search",
    name,
    value: given[name],
    id: name === "contains" ? "filter" : null,
    list: name === "group" ? "largest" : null,
    placeholder: PLACEHOLDERS[name],
  })));

  // New fields are made for other values, because a browser keeps what was typed.
  const largest = channelNamed(channel)?.dispatch.groups ?? [];
  return el("form", { id: "selection", key: query(given), role: "search", autocomplete: "off", onsubmit },
    fields,
    el("datalist", { id: "largest" }, largest.map((row) => el("option", { value: row.group }))),
    el("button", "Search"));
}

/** What was typed since the last search. A field drops the line breaks of its first value, which is no edit. */
function editedConditions() {
  const fields = [...document.querySelectorAll("#selection input")];
  const edited = fields.filter((field) => field.value !== field.defaultValue.replace(/[\r\n]/g, ""));
  return Object.fromEntries(edited.map((field) => [field.name, field.value]));
}

function searchStatus() {
  const found = loadedJobs();
  if (!isSearch() || !found.jobs) return null;
  if (found.isPartial) return scanProgress("Searching", found);

  const count = `${exactJobs(found.matched)} found${route().after ? " from this page on" : ""}`;
  return el("p", { role: "status" }, el("strong", count), soft(` at ${date(found.at)}`));
}

function scanProgress(activity, { matched = 0, scanned = 0, total = 0 }) {
  // Jobs that have ended since they were scanned are no longer in the total.
  const all = Math.max(scanned, total, 1);
  return el("div.stack", `${activity}: ${percent(scanned, all)}, ${exactJobs(matched)} so far`, meter({ running: scanned / all }));
}

/** Shows the part of a text that has `wanted`, and marks that. */
function markedMatch(text, wanted) {
  const match = patternOf(wanted).exec(text);
  if (!match) return el("span.match", text);

  const before = graphemes(text.slice(0, match.index));
  const after = graphemes(text.slice(match.index + match[0].length));
  return el("span.match", { title: text },
    before.length > 2 * LEADING_CHARS ? `…${before.slice(-LEADING_CHARS).join("")}` : before.join(""),
    el("mark", match[0]),
    after.length > EXCERPT_CHARS ? `${after.slice(0, EXCERPT_CHARS).join("")}…` : after.join(""));
}

/** Matches a text also if JSON has escaped its invisible characters, or if an excerpt ends within it. */
function patternOf(text) {
  const parts = [...text].slice(0, EXCERPT_CHARS).map((char, index) => {
    const itself = char.replace(/./gs, (unit) => `\\u${unit.charCodeAt().toString(16).padStart(4, "0")}`);
    const inJson = char < " " ? JSON.stringify(char).slice(1, -1) : itself;
    return `(?:${itself}|${inJson.replaceAll("\\", "\\\\")}${index > 0 ? "|(?=…$)" : ""})`;
  });
  return new RegExp(parts.join(""));
}
