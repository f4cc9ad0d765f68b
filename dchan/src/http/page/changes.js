// The buttons that change all jobs of a list. Each counts first, asks, and then changes only the jobs that it has counted.
//
// A scan from the `start` of an earlier one finds no job that the earlier one has not found.

/** `states` are the lists that have the button. `which` says to which jobs it applies in the list of all states. */
const CHANGES = {
  retry: { label: (jobs) => `Retry ${jobs}`, done: "requeued", states: ["failed"], which: "failed" },
  "run-now": { label: (jobs) => `Run ${jobs} now`, done: "made ready", states: ["delayed"], which: "delayed" },
  discard: { label: (jobs) => `Discard ${jobs}`, done: "discarded", states: ["failed"], which: "not running" },
  cancel: { label: (jobs) => `Cancel ${jobs}`, done: "cancelled", states: ["waiting", "running", "delayed"], which: "any" },
};
const SHOWN_FOLLOW_UPS = 5;

/** The change that is being counted or waits for its confirmation: { change, selection, counting, found, scheduled }. */
let proposal = null;
/** The change that is under way: { isStopped }. It goes on in other views. */
let changing = null;

function changeButtons(state) {
  if (!HAS_ACTIONS || !loadedJobs().jobs?.length) return null;

  // No button empties a whole queue.
  const hasConditions = Object.keys(conditions()).length > 0;
  const offered = Object.entries(CHANGES).filter(([, { states }]) => state === "all" ? hasConditions : states.includes(state));
  return buttons(offered.map(([change, { label }]) =>
    el("button", { key: change, disabled: changing && "", onclick: () => propose(change) }, `${label("all")}…`)));
}

/** Without a `start`, this counts the jobs that match now. A search has one, so that the count agrees with its result. */
async function propose(change, selection = listSelection(), start = loadedJobs().start) {
  withdrawProposal();
  // A condition that is only typed would not limit the change, so its jobs are shown first.
  if (Object.keys(editedConditions()).length) return find("#selection").requestSubmit();

  const own = { change, selection, counting: new AbortController(), found: { isPartial: true } };
  proposal = own;
  render();

  for await (const found of scan({ ...own.selection, allows: change, from: start }, 0, own.counting.signal)) {
    own.found = found;
    render();
  }
  if (change === "run-now" && own.found.start && !own.counting.signal.aborted) await countScheduled(own);
}

/** Counts the delayed jobs of the selection that are no retries: they were pushed or snoozed for later. */
async function countScheduled(own) {
  const selection = { ...own.selection, retrying: "false", from: own.found.start };
  for await (const found of scan(selection, 0, own.counting.signal)) {
    if (!found.isPartial) own.scheduled = found;
  }
  render();
}

function withdrawProposal() {
  proposal?.counting.abort();
  proposal = null;
}

function proposalBox() {
  if (!proposal) return null;

  const { change, selection, found, scheduled } = proposal;
  const close = () => {
    withdrawProposal();
    render();
  };
  const box = (text, confirm) =>
    el("header", { id: "proposal" }, el("div", { role: "status" }, text), buttons(el("button", { onclick: close }, "Back"), confirm));
  const error = found.error ?? scheduled?.error;
  if (error) return box(el("p.fault", prose(`Nothing has changed. Error: ${error}`)));
  if (found.isPartial || (change === "run-now" && !scheduled)) return box(scanProgress("Counting", found));

  const { label, which } = CHANGES[change];
  const terms = el("p.soft",
    `State: ${selection.state || which}`,
    Object.entries(CONDITIONS).map(([name, label]) => selection[name] && [` · ${label}: `, el("code", selection[name])]));
  const spared = scheduled && isOnlyForRetries(selection) && el("p", `This is only for retries, and spares ${scheduledJobs(scheduled)}.`);
  if (!found.matched) return box([el("strong", "This applies to none of these jobs."), terms, spared]);

  const retrying = scheduled && !isOnlyForRetries(selection) ? kindOfDelays(proposal) : selection.retrying;
  if (retrying === null) return box([el("strong", "Which of them should run now?"), terms, bothDelays(proposal)], delayChoices(proposal));

  const question = label(exactJobs(found.matched));
  const removal = DESTRUCTIVE_ACTS.includes(change) && el("p", "This cannot be undone.", followUpWarnings([...found.followUps.values()]));
  const early = scheduled && retrying === "false" && el("p", "None of them is a retry: all were pushed or snoozed for later.");
  const onpress = (click) => {
    noteChange(click);
    carryOut({ change, selection: { ...selection, retrying }, found });
  };
  return box([el("strong", `${question}?`), terms, removal, spared, early], changingButton("button.armed", { change: question, onpress }, question));
}

/** A snoozed job keeps its reason, so the leader runs only the retries among the jobs that a reason selects. */
const isOnlyForRetries = (selection) => Boolean(selection.reason) || selection.retrying === "true";
const scheduledJobs = (scheduled) => `${exactJobs(scheduled.matched)} pushed or snoozed for later`;

/** Returns the value of the condition `retrying` that holds for all counted jobs, or `null` if they are of both kinds. */
function kindOfDelays({ selection, found, scheduled }) {
  if (selection.retrying) return selection.retrying;
  if (scheduled.matched === 0) return "true";
  return scheduled.matched >= found.matched ? "false" : null;
}

function bothDelays({ found, scheduled }) {
  return el("p", `Among them: ${exactJobs(found.matched - scheduled.matched)} to be retried, and ${scheduledJobs(scheduled)}.`);
}

/** No button runs both kinds. Whoever retries the jobs of an outage seldom means those that are due next month. */
function delayChoices({ change, selection, found }) {
  const choice = (label, retrying) => el("button", { onclick: () => propose(change, { ...selection, retrying }, found.start) }, label);
  return [choice("Only the retries…", "true"), choice("Only the scheduled jobs…", "false")];
}

/** A batch ends when its last member is removed. Its follow-up then fails, unless it was told to run in any case. */
function followUpWarnings(jobs) {
  const running = jobs.filter((job) => job.even_if_incomplete);
  const failing = jobs.filter((job) => !job.even_if_incomplete);
  return [
    failing.length > 0 && [" It leaves a batch incomplete, and so fails ", followUpLinks(failing), "."],
    running.length > 0 && [" It may end a batch, and so release ", followUpLinks(running), ". Cancel a follow-up first if it must not run."],
  ];
}

function followUpLinks(jobs) {
  const links = jobs.slice(0, SHOWN_FOLLOW_UPS).map((job, index) =>
    [index > 0 && ", ", el("a", { href: jobAddress(job) }, `${shortId(job.id)} of ${job.channel}`)]);
  return [jobs.length === 1 ? "the follow-up " : "the follow-ups ", links, jobs.length > SHOWN_FOLLOW_UPS && " and others"];
}

async function carryOut({ change, selection, found }) {
  withdrawProposal();
  changing = { isStopped: false };

  const { done } = CHANGES[change];
  let changed = 0;
  const soFar = () => `${WHOLE_NUMBERS.format(changed)} of ${exactJobs(found.matched)} ${done}`;

  let most = found.matched;
  let step = { next: found.start };
  while (step.next && most > 0 && !changing.isStopped) {
    say({ text: `${soFar()}…` });
    step = await ask(`change?${query({ ...selection, change, from: step.next, most })}`, null, "{}");
    changed += step.changed ?? 0;
    most -= step.matched ?? 0;
  }
  changing = null;

  if (step.error) {
    const doubt = step.unconfirmed ? ", and perhaps more" : "";
    conclude({ text: `${soFar()}${doubt} (queue “${selection.queue}”). Error: ${step.error}`, isError: true });
  } else if (step.next && most > 0) {
    conclude({ text: `Stopped: ${soFar()}.`, isError: true });
  } else {
    conclude({ text: changed < found.matched ? `${soFar()}. The others no longer match.` : `${exactJobs(changed)} ${done}.` });
  }
}

function stopButton() {
  return changing && el("button", { key: "stop", onclick: () => changing.isStopped = true }, "Stop");
}
