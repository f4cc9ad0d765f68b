// ---- The jobs of replicated queues: lists, the search for an id, and one job

const STATES = ["waiting", "delayed", "running", "failed"];

/** The server's last answer for the present address: { jobs, … } or { error }. Empty until it has come. */
let loaded = {};
/** Aborts the request that is under way, if there is one. */
let loading = null;

async function loadJobs() {
  loading?.abort();
  loading = null;
  const { kind, name: queue, state = "waiting", group, after, id } = target();
  if (kind !== "jobs" && kind !== "job") return;
  loading = new AbortController();
  const { signal } = loading;
  const { hash } = location;
  const answer = await (kind === "jobs" ? ask("list", { queue, state, group, after }, signal) : askForJob(queue, id, signal));
  if (signal.aborted) return;
  loading = null;
  if (hash !== location.hash) return;
  if (!queue && answer.jobs?.length === 1) return location.replace(jobAddress(answer.jobs[0]));
  loaded = { ...answer, hash, at: Date.now() };
  if (snapshot) showDetails();
}

async function askForJob(queue, id, signal) {
  const answer = await ask("find", { queue, id }, signal);
  const pushed = answer.jobs?.[0]?.pushed_at;
  if (!queue || !pushed) return answer;
  // The content changes only if the id is used again.
  const isKnown = loaded.content?.headers && loaded.jobs[0].pushed_at === pushed;
  return { ...answer, content: isKnown ? loaded.content : await ask("content", { queue, id }, signal) };
}

const attempts = (job) => `${job.attempts} of ${job.max_attempts ?? "∞"}`;
const ago = (seconds) => `${time(seconds)} ago`;
const age = (job) => Math.max(0, loaded.at - Date.parse(job.pushed_at)) / 1000;
/** A leader does not know when its predecessor handed out a job. */
const runtime = (job) => job.runtime === null ? "unknown" : time(job.runtime);
const dateIn = (seconds) => date(loaded.at + seconds * 1000);

/** What can be done with a job: { label, action, question }. */
function jobActions({ channel, id, state, after_batch }) {
  const offer = (label, act, question) => ({ label, action: { act, channel, id }, question });
  const cancel = offer("Cancel", "cancel", "Confirm");
  if (state === "failed") return [offer("Retry", "retry"), offer("Discard", "discard", "Confirm")];
  // Only the end of its batch releases a follow-up.
  if (state === "delayed" && !after_batch) return [offer("Run now", "run-now"), cancel];
  return STATES.includes(state) ? [cancel] : [];
}

const groupActions = (channel, group) => [
  { label: `Retry failed jobs of ${visible(group)}`, action: { act: "retry", channel, group } },
  { label: `Cancel all jobs of ${visible(group)}`, action: { act: "cancel", channel, group }, question: "Confirm" },
];

const offerButton = ({ label, action, question }) => actionButton(label, () => action, question);

/** The columns of a list, around those of its state. */
const listColumns = (buttons, ...ofState) => [
  // Ids that count, or that begin with a time, differ at their ends.
  { head: "job", css: "id", text: (job) => `…${job.id.slice(-8)}`, title: (job) => job.id, href: jobAddress },
  { head: "content", text: (job) => job.excerpt ?? "…" },
  { head: "group", css: "group from560", text: (job) => job.group ?? "", href: (job) => job.group && listAddress(job) },
  ...ofState,
  { head: "", css: `${buttons} from740`, create: (job) => create("span", ...jobActions(job).map(offerButton)), update() {} },
];
const when = (head, text) => ({ head, css: "number when", text });
const attemptsColumn = { head: "attempts", css: "number from480", text: attempts };

Object.assign(columns, {
  "waiting jobs": listColumns("buttons one", { head: "priority", css: "number from480", text: (job) => job.priority },
    when("pushed", (job) => ago(age(job)))),
  "delayed jobs": listColumns("buttons", attemptsColumn,
    { head: "due at", css: "number date from900", text: (job) => job.after_batch ? `end of …${job.after_batch.slice(-8)}` : dateIn(job.due_in) },
    when("due in", (job) => job.after_batch ? "batch" : time(job.due_in))),
  "running jobs": listColumns("buttons one", attemptsColumn, when("runtime", runtime)),
  "failed jobs": listColumns("buttons", { head: "last error", css: "from480", text: (job) => (job.reason ?? "").replace(/\s+/g, " "),
    title: (job) => visibleLines(job.reason ?? "") }, when("failed", (job) => ago(job.failed_ago))),
  found: [{ head: "queue", text: (job) => job.channel, href: jobAddress }, { head: "state", text: (job) => job.state }],
});

/** Shows the parts of the dialog that are about jobs, or hides them. `row` is that of the queue, if the snapshot has one. */
function showJobs({ kind, name: channel, state = "waiting", group, after }, row) {
  if (loaded.hash !== location.hash) loaded = {}; // a snapshot can come before `hashchange`
  const isList = kind === "jobs";
  const jobs = (loaded.jobs ?? []).map((job) => ({ channel, ...job, key: `${job.channel ?? channel} ${job.id}` }));
  const job = kind === "job" && channel ? jobs[0] : undefined;
  showTabs(row, group, isList ? state : kind);
  find("#tools").hidden = !isList && kind !== "job";
  find("#group").hidden = !isList;
  sync(find("#largest"), row?.dispatch.groups ?? [], ({ group }) => group, ({ group }) => new Option("", group), () => {});
  const offers = job ? jobActions(job) : isList && group ? groupActions(channel, group) : [];
  sync(find("#actions"), offers, (offer) => JSON.stringify(offer), offerButton, () => {});
  setText(find("#notice"), find("#tools").hidden ? "" : notice(isList, state, after));
  find("#notice").classList.toggle("level2", Boolean(loaded.error));
  showTable(find("#jobs"), isList && jobs.length ? `${state} jobs` : "found", job ? [] : jobs);
  const page = (key, after) => ({ key, text: key, href: listAddress({ channel, state, group, after }) });
  showLinks(find("#pages"), [after && page("First page"), loaded.next && page("Next page ( n )", loaded.next)].filter(Boolean));
  find("#job").hidden = !job;
  if (job) showJob(job, loaded.content);
}

function notice(isList, state, after) {
  if (loaded.error) return visible(`Error: ${loaded.error}`);
  if (!loaded.jobs) return "Loading…";
  if (loaded.jobs.length) return "";
  if (isList) return `No ${after ? "more " : ""}${state} jobs.`;
  return "There is no such job in a replicated queue, or it has been over for so long that its outcome is forgotten.";
}

function showLinks(nav, links, current) {
  sync(nav, links, ({ key }) => key, () => create("a"), (link, { key, text, href }) => {
    setLink(link, text, href);
    link.setAttribute("aria-current", key === current);
  });
}

function showTabs(row, group, current) {
  find("#tabs").hidden = !row?.replicated;
  if (!row?.replicated) return;
  const counts = loaded.counts ?? (group ? {} : { ...row, delayed: row.later });
  const most = loaded.counted_up_to ?? Infinity;
  const count = (jobs) => typeof jobs !== "number" ? "–" : jobs < most ? short(jobs) : `${short(most)}+`;
  const tabs = STATES.map((state) =>
    ({ key: state, text: `${state} ${count(counts[state])}`, href: listAddress({ channel: row.name, state, group }) }));
  showLinks(find("#tabs"), [{ key: "channel", text: "overview", href: address(row.target) }, ...tabs], current);
}

/** Of a job that is over, only the state is known, and there is no `content`. */
function showJob(job, content) {
  setText(find("#job h3"), `Job ${job.id}`);
  const facts = [["state", job.state], ...content ? factsOf(job) : []].filter(([, text]) => text);
  sync(find("#job dl"), facts, ([head]) => head, ([head]) => create("div", create("dt", head), create("dd", create("a.link"))),
    (fact, [, text, href]) => setLink(find("a", fact), visible(text), href));
  const texts = content ? textsOf(job, content).filter(([, text]) => text) : [];
  sync(find("#texts"), texts, ([head]) => head, ([head]) => create("div", create("h3", head), create("pre")),
    (part, [, text]) => setText(find("pre", part), visibleLines(text)));
}

const factsOf = (job) => [
  ["attempts", attempts(job)],
  ["priority", job.priority],
  ["group", job.group, listAddress(job)],
  ["unique key", job.unique],
  ["topic", job.topic],
  ["batch", job.batch],
  ["pushed", date(job.pushed_at)],
  ["waits for batch", job.after_batch],
  ["due", job.state === "delayed" && !job.after_batch && `${dateIn(job.due_in)}, in ${time(job.due_in)}`],
  ["runtime", job.state === "running" && runtime(job)],
  ["failed", job.state === "failed" && ago(job.failed_ago)],
  ["expires", job.expires_in !== null && `in ${time(job.expires_in)}`],
];

const textsOf = (job, { error, text, headers = [] }) => [
  ["Last error", job.reason],
  ["Content", typeof text === "string" && indented(text)],
  ["The content cannot be shown", error ?? (text === null && "It can only be read with its type.")],
  ["Headers", headers.map(([key, value]) => visible(`${key}: ${value}`)).join("\n")],
];
