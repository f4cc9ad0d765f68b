// Problems with their causes and advice. The snapshot calls them troubles.

/** More problems than these would push all else off the screen. */
const FIRST_PROBLEMS = 5;

/** The advice for these kinds names a command for what the page can do itself. */
const PAGE_ADVICE = {
  failed: "Remove the cause, then retry or discard them.",
  "jobs-fail": "Check the jobs, and fix the reported error.",
};

/** The state of the jobs that each kind of problem is about. */
const STATE_OF_PROBLEM = {
  "all-fail": "delayed",
  "worker-fails": "delayed",
  "jobs-fail": "delayed",
  later: "delayed",
  unreadable: "delayed",
  behind: "waiting",
  "no-workers": "waiting",
  "queue-full": "waiting",
  stuck: "running",
};

/** The entries of the menu whose views also show these problems. */
const SECTION_OF_PROBLEM = {
  "no-subscriber": "topics",
  "batch-open": "batches",
  "no-leader": "nodes",
  "queues-no-leader": "nodes",
  "founder-down": "nodes",
  lost: "nodes",
  "outbox-fault": "outboxes",
  "outbox-waits": "outboxes",
  "outbox-errors": "outboxes",
};

/** A description that begins otherwise begins with a name, which must keep its case. */
const SENTENCE_START = /^(the|all jobs|some jobs|jobs of|a job|a receiver|no founder|workers cannot) /;

function problemsCard(troubles) {
  if (!troubles.length) return null;

  const choice = choiceOf("problems");
  const shown = troubles.slice(0, FIRST_PROBLEMS + choice.extraRows);
  return card({ id: "problems" },
    el("h2.unseen", "Problems"),
    el("ol", shown.map(problem)),
    restFooter(choice, shown.length, troubles.length, troubles.length));
}

function problem(trouble) {
  const { level, kind, on, what, why } = trouble;
  const queue = snapshot.channels.find((channel) => channel.queue && on[0] === `channel/${channel.name}`);
  const todo = (queue && PAGE_ADVICE[kind]) || trouble.todo;
  const title = unbroken(what.replace(SENTENCE_START, capitalized));
  // Backticks in a name mark no command.
  const format = on.join().includes("`") ? unbroken : prose;

  const href = address(on[0] ?? SECTION_OF_PROBLEM[kind] ?? "");
  const isLink = href !== "#" && href !== location.hash.split("?")[0];
  return el("li.problem", { key: `${kind} ${on}` },
    mark(level),
    el("div", el("h3", isLink ? el("a", { href }, title) : title), el("p.soft", format(why))),
    el("p.advice", format(todo)),
    buttons(remedy(trouble, queue) ?? (isLink && el("a.button", { href }, "Details"))));
}

/** A button that follows the advice, or a link to the jobs that it is about. */
function remedy({ kind, cells }, queue) {
  if (kind === "paused" && queue?.paused) return pauseButton(queue);

  if (cells.includes("failed") && queue?.reasons.length) {
    // A second click changes no address, and must scroll all the same.
    const onclick = () => find("#reasons-card")?.scrollIntoView();
    return el("a.button", { href: reasonsAddress(queue.name), onclick }, "Failed jobs");
  }

  const state = STATE_OF_PROBLEM[kind];
  if (!state || !queue?.replicated) return null;
  return el("a.button", { href: listAddress({ channel: queue.name, state }) }, `${capitalized(state)} jobs`);
}

function problemSummary() {
  const critical = snapshot.troubles.filter((trouble) => trouble.level > 1).length;
  const warnings = snapshot.troubles.length - critical;
  return [
    critical > 0 && badge(`${whole(critical)} critical`, "level2"),
    warnings > 0 && badge(counted(warnings, "warning"), "level1"),
    !snapshot.troubles.length && !feed.error && badge("No problems", "good"),
  ];
}
