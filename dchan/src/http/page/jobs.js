// The jobs of queues: lists, the search for an id, and one job. They come from `browse.rs`.

/** The server's last answer, { jobs, … } or { error }, with the address that it is for and its time. A search has several. */
let loaded = {};
/** Aborts the request that is under way, if there is one. */
let loading = null;

/** The answer for the present address. It is empty until that has come. */
const loadedJobs = () => loaded.hash === location.hash ? loaded : {};

async function loadJobs() {
  loading?.abort();
  loading = null;
  const { kind, name: queue } = route();
  if (kind !== "jobs" && kind !== "job") return;

  loading = new AbortController();
  const { signal } = loading;
  const { hash } = location;
  for await (const answer of askForJobs(signal)) {
    if (signal.aborted || hash !== location.hash) break;
    if (!queue && answer.jobs?.length === 1 && !answer.isPartial) return location.replace(jobAddress(answer.jobs[0]));

    loaded = { ...answer, hash, at: Date.now() };
    render();
  }
  if (!signal.aborted) loading = null;
}

async function* askForJobs(signal) {
  const { kind, name: queue, after, id } = route();
  if (isSearch()) yield* kind === "jobs" ? searchList(signal) : searchShortId(id, signal);
  else if (kind === "jobs") yield ask(`browse/list?${query({ ...listSelection(), after })}`, signal);
  else yield askForJob(queue, id, signal);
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
  const { error, jobs, isPartial } = loadedJobs();
  if (error) return el("p.empty.level2", { role: "alert" }, prose(`Error: ${error}`));
  if (!jobs) return empty("Loading…");
  return jobs.length ? null : empty(isPartial ? "Searching…" : ifNone);
}

const attempts = (job) => `${job.attempts} of ${job.max_attempts ?? "∞"}`;
const jobAge = (job) => Math.max(0, loaded.at - Date.parse(job.pushed_at)) / 1000;
/** A leader does not know when its predecessor handed out a job. */
const runtime = (job) => job.runtime === null ? "unknown" : time(job.runtime);
const dueDate = (job) => date(loaded.at + job.due_in * 1000);
const stateBadge = (job) => badge(job.state, job.state);

function listView({ name: channel, state = "waiting", after }) {
  const given = conditions();
  const { jobs, next } = loadedJobs();
  const list = jobsNotice(noJobs(channel, state, after)) ?? table({
    id: "jobs",
    rows: jobs.map((job) => ({ ...job, channel })),
    first: jobs.length,
    keyOf: (job) => job.id,
    columns: listColumns(state, jobs),
  });

  const pages = (after || next) && el("footer", `${counted(jobs?.length ?? 0, "job")} on this page`, buttons(
    after && el("a.button", { href: listAddress({ channel, state }, given) }, "First page"),
    next && el("a.button", { id: "next", title: "Key: n", href: listAddress({ channel, state, after: next }, given) }, "Next page")));

  const tools = [selectionForm(channel, state), listTools(channel, state), proposalBox()];
  return queueFrame(channel, state, card({ id: "jobs" }, tools, list, pages));
}

function noJobs(channel, state, after) {
  const no = after ? "No more" : "No";
  if (!isSearch()) return `${no} ${state} jobs.`;
  if (state === "all") return [`${no} jobs match. `, nearMissHint(channel)];

  const allStates = el("a", { href: listAddress({ channel, state: "all" }, conditions()) }, "Search all states");
  return [`${no} ${state} jobs match. `, nearMissHint(channel), allStates];
}

function nearMissHint(channel) {
  const { job, error } = loadedJobs().nearMiss ?? {};
  if (error) return `It is unknown whether a job nearly matches: ${error}. `;
  return job && [`But the ${job.state} job `, el("a", { href: jobAddress({ channel, id: job.id }) }, shortId(job.id)), ` ${job.difference}. `];
}

function listTools(channel, state) {
  const hasConditions = Object.keys(conditions()).length > 0;
  return el("header", { id: "list-tools" },
    searchStatus(),
    retryingLink(channel, state),
    hasConditions && el("a", { href: listAddress({ channel, state }) }, "Clear the search"),
    !hasConditions && state === "failed" && el("a", { href: reasonsAddress(channel) }, "Show by reason"),
    changeButtons(state));
}

function retryingLink(channel, state) {
  const { retrying, ...others } = conditions();
  const link = (text, value) => el("a", { href: listAddress({ channel, state }, { ...others, retrying: value }) }, text);
  if (retrying) return el("span", `Only ${retrying === "true" ? "retries" : "scheduled jobs"}. `, link("Show the others too"));
  return state === "delayed" && link("Show only retries", true);
}

/** The columns cannot be sorted, because the page has only a part of the list. */
function listColumns(state, jobs) {
  const attemptsColumn = { head: "Attempts", css: "number from850", cell: attempts };
  const workerColumn = { head: "Worker", css: "text from500", cell: workerLink };
  const ofState = {
    all: [{ head: "State", cell: stateCell }, { head: "Pushed", css: "number from850", cell: (job) => ago(jobAge(job)) }],
    waiting: [
      { head: "Priority", css: "from500", cell: (job) => job.priority },
      { head: "Pushed", css: "number", cell: (job) => ago(jobAge(job)) },
    ],
    running: [workerColumn, attemptsColumn, { head: "Runtime", css: "number", cell: runtime }],
    delayed: [attemptsColumn, { head: "Due", css: "number", cell: dueCell }],
    failed: [attemptsColumn, { head: "Failed", css: "number from500", cell: (job) => ago(job.failed_ago) }],
  };

  // A phone has room for only one text. Of a failed job, that is the error, unless the content is searched.
  const { contains, reason } = conditions();
  const prefersError = !contains && (reason || state === "failed");
  const contentCell = (job) => contains ? markedMatch(job.excerpt, contains) : line(job.excerpt ?? "…");
  const errorOf = (job) => (job.reason ?? "").replace(/\s+/g, " ");
  const shortErrors = withoutCommonStarts(jobs.map(errorOf));
  const errorCell = (job) => reason
    ? markedMatch(job.reason, reason)
    : el("span.line", { title: errorOf(job), dir: "auto" }, shortErrors.get(errorOf(job)));
  const groupCell = (job) => job.group && line(job.group, listAddress(job));
  return [
    { head: "Job", css: "code", cell: (job) => el("a", { href: jobAddress(job), title: job.id }, shortId(job.id)) },
    { head: "Content", css: `text code wide ${prefersError ? "from700" : ""}`, cell: contentCell },
    jobs.some((job) => job.group) && { head: "Group", css: "text from1000", cell: groupCell },
    jobs.some((job) => job.reason) && { head: "Last error", css: `text wide ${prefersError ? "" : "from700"}`, cell: errorCell },
    ...ofState[state],
    buttonColumn(jobButtons, "from700"),
  ];
}

const workerLink = (job) => job.worker ? nodeLink(job.worker) : soft("unknown");
const stateCell = (job) =>
  el("div.stack.state", stateBadge(job), job.state === "running" && [el("small", workerLink(job)), el("small", runtime(job))]);
const dueCell = (job) => job.after_batch ? "after its batch" : el("span", { title: dueDate(job) }, `in ${time(job.due_in)}`);

/** Without the name of a queue, this lists the queues that have the id. */
function jobView({ name, id }) {
  const { jobs, content, isPartial } = loadedJobs();
  const notice = jobsNotice(isSearch()
    ? `No job has an id like ${id}. A job that is over is found only by its whole id.`
    : `There is no job ${id}, or it has been over for so long that its outcome is forgotten.`);
  if (name) return { ...queueFrame(name, null, notice ? card({}, notice) : jobCards(jobs[0], content)), tools: null };

  const found = notice ?? table({
    id: "found",
    rows: jobs,
    keyOf: (job) => `${job.id} ${job.channel}`,
    columns: [
      { head: "Queue", css: "text", cell: (job) => line(job.channel, jobAddress(job)) },
      { head: "Job", css: "text code", cell: (job) => line(job.id) },
      { head: "State", cell: stateBadge },
    ],
  });
  return { section: "queues", title: "Find a job", content: card({}, found, !notice && isPartial && el("footer", "Searching…")) };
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
    ["Headers", headers.map(([key, value]) => visible(`${key}=${value}`)).join("\n")],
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
    ["Batch", job.batch && el("a", { href: listAddress({ channel: job.channel, state: "all" }, { batch: job.batch }) }, job.batch)],
    ["Pushed", date(job.pushed_at)],
    ["Waits for batch", job.after_batch],
    ["Due", job.state === "delayed" && !job.after_batch && `${dueDate(job)}, in ${time(job.due_in)}`],
    ["Worker", job.state === "running" && workerLink(job)],
    ["Runtime", job.state === "running" && runtime(job)],
    ["Failed", job.state === "failed" && ago(job.failed_ago)],
    ["Expires", job.expires_in !== null && `in ${time(job.expires_in)}`],
  ];
}
