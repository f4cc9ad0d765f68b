// Problems with their causes and advice. The snapshot calls them troubles.

/** More problems than these would push all else off the screen. */
const FIRST_PROBLEMS = 5;
const FIRST_PROBLEMS_ON_PHONE = 2;
const PHONE = matchMedia("(width < 600px)");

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
  hung: "running",
};

/** The entries of the menu whose views also show these problems. */
const SECTION_OF_PROBLEM = {
  "no-subscriber": "topics",
  "too-many-subscribers": "topics",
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
const SENTENCE_START = /^(the|all jobs|some jobs|jobs of|a job|a receiver|workers cannot) /;

function problemsCard(troubles) {
  if (!troubles.length) return null;

  const choice = choiceOf("problems");
  const first = PHONE.matches ? FIRST_PROBLEMS_ON_PHONE : FIRST_PROBLEMS;
  const shown = byUrgency(troubles).slice(0, first + choice.extraRows);
  return card({ id: "problems" },
    el("h2.unseen", "Problems"),
    el("ol", shown.map(problem)),
    restFooter(choice, shown.length, troubles.length, troubles.length));
}

/** Refines the server's order, which is by level, kind and name. An outage or a dead founder concerns all queues. */
function byUrgency(troubles) {
  const kinds = Map.groupBy(troubles, ({ level, kind }) => `${level} ${kind}`);
  const byBacklog = [...kinds.values()].flatMap((ofKind) => ofKind.sort((a, b) => unservedBacklog(b) - unservedBacklog(a)));
  return byBacklog.sort((a, b) => b.level - a.level || isOutage(b) - isOutage(a) || isFounderDown(b) - isFounderDown(a));
}

/** The magnitude of the backlog that lacks a worker. The exact number would move the rows while somebody aims at one. */
function unservedBacklog({ kind, on }) {
  if (kind !== "no-workers") return 0;

  const waiting = channelNamed(on[0].replace("channel/", ""))?.waiting ?? 0;
  return Math.ceil(Math.log2(1 + waiting));
}

function isFounderDown({ kind, on }) {
  if (kind === "silent") return on.some((target) => nodeOfTarget(target)?.votes);
  return kind === "founder-down" || kind === "copy-missing";
}

const nodeOfTarget = (target) => nodesByAddress.get(target.replace("node/", ""));

function problem(trouble) {
  const { level, kind, on, what, why } = trouble;
  const queue = snapshot.channels.find((channel) => channel.queue && on[0] === `channel/${channel.name}`);
  // The advice for a job that may kill its worker, or for a follow-up without its members, must not be replaced.
  const isRoutine = queue && !(kind === "failed" && queue.reasons.some(({ jobs }) => jobs.some(needsCare)));
  const todo = (isRoutine && PAGE_ADVICE[kind]) || trouble.todo;
  const title = unbroken(what.replace(SENTENCE_START, capitalized));
  // Backticks in a name mark no command.
  const format = on.join().includes("`") ? unbroken : prose;

  const href = address(on[0] ?? SECTION_OF_PROBLEM[kind] ?? "");
  // The problem says all that is known of a node that has left the cluster.
  const isGone = on[0]?.startsWith("node/") && !nodeOfTarget(on[0]);
  const isLink = !isGone && href !== "#" && href !== location.hash.split("?")[0];
  return el("li.problem", { key: `${kind} ${on}`, class: isOutage(trouble) && "outage" },
    mark(level),
    el("div", el("h3", isLink ? el("a", { href }, title) : title), el("p.soft", format(why))),
    el("p.advice", format(todo)),
    buttons(remedy(trouble, queue) ?? (isLink && el("a.button", { href }, "Details"))));
}

const needsCare = (job) => job.cause === "worker_lost" || job.cause === "failover" || lacksMembers(job);

/** A button that follows the advice, or a link to the jobs that it is about. */
function remedy({ kind, cells }, queue) {
  if (kind === "paused" && queue?.paused) return pauseButton(queue);

  if (cells.includes("failed") && queue?.reasons.length) {
    // A second click changes no address, and must scroll all the same.
    const onclick = () => find("#reasons-card")?.scrollIntoView();
    return el("a.button", { href: reasonsAddress(queue.name), onclick }, "Failed jobs");
  }

  const state = STATE_OF_PROBLEM[kind];
  if (!state || !queue) return null;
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
