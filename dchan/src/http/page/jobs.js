// The jobs of replicated queues: lists, the search for an id, and one job. They come from `browse.rs`.

/** The server's last answer, { jobs, … } or { error }, with the address that it is for and its time. */
let loaded = {};
/** Aborts the request that is under way, if there is one. */
let loading = null;

/** The answer for the present address. It is empty until that has come. */
const loadedJobs = () => loaded.hash === location.hash ? loaded : {};

async function loadJobs() {
  loading?.abort();
  loading = null;
  const { kind, name: queue, state = "waiting", group, after, id } = route();
  if (kind !== "jobs" && kind !== "job") return;

  loading = new AbortController();
  const { signal } = loading;
  const { hash } = location;
  const answer = kind === "jobs"
    ? await ask(`browse/list?${query({ queue, state, group, after })}`, signal)
    : await askForJob(queue, id, signal);
  if (signal.aborted) return;

  loading = null;
  if (hash !== location.hash) return;
  if (!queue && answer.jobs?.length === 1) return location.replace(jobAddress(answer.jobs[0]));
  loaded = { ...answer, hash, at: Date.now() };
  render();
}

async function askForJob(queue, id, signal) {
  const answer = await ask(`browse/find?${query({ queue, id })}`, signal);
  const pushed = answer.jobs?.[0]?.pushed_at;
  if (!queue || !pushed) return answer;

  // The content changes only if the id is used again.
  const { content, jobs } = loadedJobs();
  const isKnown = content?.headers && jobs[0].pushed_at === pushed;
  return { ...answer, content: isKnown ? content : await ask(`browse/content?${query({ queue, id })}`, signal) };
}

/** Says why there are no jobs to show, or returns `null` if there are some. */
function jobsNotice(ifNone) {
  const { error, jobs } = loadedJobs();
  if (error) return el("p.empty.level2", { role: "alert" }, prose(`Error: ${error}`));
  if (!jobs) return empty("Loading…");
  return jobs.length ? null : empty(ifNone);
}

const attempts = (job) => `${job.attempts} of ${job.max_attempts ?? "∞"}`;
const jobAge = (job) => Math.max(0, loaded.at - Date.parse(job.pushed_at)) / 1000;
/** A leader does not know when its predecessor handed out a job. */
const runtime = (job) => job.runtime === null ? "unknown" : time(job.runtime);
const dueDate = (job) => date(loaded.at + job.due_in * 1000);
const stateBadge = (job) => badge(job.state, job.state);

function listView({ name: channel, state = "waiting", group, after }) {
  const { jobs, next } = loadedJobs();
  const list = jobsNotice(`No ${after ? "more " : ""}${state} jobs.`) ?? table({
    id: "jobs",
    rows: jobs.map((job) => ({ ...job, channel })),
    first: jobs.length,
    keyOf: (job) => job.id,
    columns: listColumns(state, jobs),
  });

  const pages = (after || next) && el("footer", `${counted(jobs?.length ?? 0, "job")} on this page`, buttons(
    after && el("a.button", { href: listAddress({ channel, state, group }) }, "First page"),
    next && el("a.button", { id: "next", title: "Key: n", href: listAddress({ channel, state, group, after: next }) }, "Next page")));

  return queueFrame(channel, state, card({ id: "jobs" }, listTools(channel, state, group), list, pages));
}

function listTools(channel, state, group) {
  const largest = channelNamed(channel)?.dispatch.groups ?? [];
  const field = { id: "filter", label: "Filter by group", shortcut: "/", value: group, list: "largest" };
  return el("header",
    searchForm(field, (text) => listAddress({ channel, state, group: text })),
    el("datalist", { id: "largest" }, largest.map((row) => el("option", { value: row.group }))),
    !group && state === "failed" && el("a", { href: reasonsAddress(channel) }, "Show by reason"),
    group && buttons(
      groupButton("Retry the group's failed jobs", { act: "retry", channel, group }, ["failed"]),
      groupButton("Cancel all jobs of the group", { act: "cancel", channel, group }, STATES)));
}

/** A button that changes no more jobs than the tabs of these states show. */
function groupButton(label, action, states) {
  const { counts, counted_up_to: limit } = loadedJobs();
  if (!counts) return null;

  // A tab that shows "10,000+" names no maximum.
  const shown = states.map((state) => counts[state]);
  if (shown.some((count) => count >= limit)) return actionButton(label, action);
  return actionButton(label, { ...action, act: `${action.act}-shown`, most: sum(shown) });
}

/** The columns cannot be sorted, because the page has only a part of the list. */
function listColumns(state, jobs) {
  const attemptsColumn = { head: "Attempts", css: "number from850", cell: attempts };
  const ofState = {
    waiting: [
      { head: "Priority", css: "from500", cell: (job) => job.priority },
      { head: "Pushed", css: "number", cell: (job) => ago(jobAge(job)) },
    ],
    running: [attemptsColumn, { head: "Runtime", css: "number", cell: runtime }],
    delayed: [attemptsColumn, { head: "Due", css: "number", cell: dueCell }],
    failed: [attemptsColumn, { head: "Failed", css: "number from500", cell: (job) => ago(job.failed_ago) }],
  };

  // A phone has room for only one text. Of a failed job, that is the error.
  const isFailed = state === "failed";
  const errorCell = (job) => line((job.reason ?? "").replace(/\s+/g, " "));
  const groupCell = (job) => job.group && line(job.group, listAddress(job));
  return [
    { head: "Job", css: "code", cell: (job) => el("a", { href: jobAddress(job), title: job.id }, shortId(job.id)) },
    { head: "Content", css: `text code wide ${isFailed ? "from700" : ""}`, cell: (job) => line(job.excerpt ?? "…") },
    jobs.some((job) => job.group) && { head: "Group", css: "text from1000", cell: groupCell },
    jobs.some((job) => job.reason) && { head: "Last error", css: `text wide ${isFailed ? "" : "from700"}`, cell: errorCell },
    ...ofState[state],
    buttonColumn(jobButtons, "from700"),
  ];
}

const dueCell = (job) => job.after_batch ? "after its batch" : el("span", { title: dueDate(job) }, `in ${time(job.due_in)}`);

/** Without the name of a queue, this lists the queues that have the id. */
function jobView({ name, id }) {
  const { jobs, content } = loadedJobs();
  const notice = jobsNotice(`There is no job ${id} in a replicated queue, or it has been over for so long that its outcome is forgotten.`);
  if (name) return { ...queueFrame(name, null, notice ? card({}, notice) : jobCards(jobs[0], content)), tools: null };

  const found = notice ?? table({
    id: "found",
    rows: jobs,
    keyOf: (job) => job.channel,
    columns: [
      { head: "Queue", css: "text", cell: (job) => line(job.channel, jobAddress(job)) },
      { head: "State", cell: stateBadge },
    ],
  });
  return { section: "queues", title: "Find a job", content: card({}, found) };
}

/** Of a job that is over, only the state is known, and there is no `content`. */
function jobCards(job, content) {
  const heading = { id: "job", title: el("span", "Job ", el("code", job.id)), aside: buttons(jobButtons(job)) };
  const state = ["State", stateBadge(job)];
  if (!content) return card(heading, facts([state]));

  const { error, text, headers = [] } = content;
  const texts = [
    ["Last error", job.reason],
    ["Content", text && indented(text)],
    ["The content cannot be shown", error ?? (text === null && "It can only be read with its type.")],
    ["Headers", headers.map(([key, value]) => visible(`${key}: ${value}`)).join("\n")],
  ];
  return [
    card(heading, facts([state, ...jobFacts(job)])),
    texts.map(([title, lines]) => lines && card({ title }, el("pre", lines))),
  ];
}

function jobFacts(job) {
  return [
    ["Attempts", attempts(job)],
    ["Priority", job.priority],
    ["Group", job.group && el("a", { href: listAddress(job) }, job.group)],
    ["Unique key", job.unique],
    ["Topic", job.topic],
    ["Batch", job.batch],
    ["Pushed", date(job.pushed_at)],
    ["Waits for batch", job.after_batch],
    ["Due", job.state === "delayed" && !job.after_batch && `${dueDate(job)}, in ${time(job.due_in)}`],
    ["Runtime", job.state === "running" && runtime(job)],
    ["Failed", job.state === "failed" && ago(job.failed_ago)],
    ["Expires", job.expires_in !== null && `in ${time(job.expires_in)}`],
  ];
}
