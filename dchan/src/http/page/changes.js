// The buttons that change all jobs of a list. Each counts first, asks, and then changes no more and no later jobs.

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

async function propose(change, selection = listSelection()) {
  withdrawProposal();
  // A condition that is only typed would not limit the change, so its jobs are shown first.
  if (Object.keys(editedConditions()).length) return find("#selection").requestSubmit();

  const own = { change, selection, counting: new AbortController(), found: { isPartial: true } };
  proposal = own;
  render();

  for await (const found of scan({ ...own.selection, allows: change }, 0, own.counting.signal)) {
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
  if (found.error) return box(el("p.fault", prose(`Nothing has changed. Error: ${found.error}`)));
  if (found.isPartial || (change === "run-now" && !scheduled)) return box(scanProgress("Counting", found));

  const { label, which } = CHANGES[change];
  const terms = el("p.soft",
    `State: ${selection.state || which}`,
    Object.entries(CONDITIONS).map(([name, label]) => selection[name] && [` · ${label}: `, el("code", selection[name])]));
  const delays = scheduled && delaysApart(proposal);
  if (!found.matched) return box([el("strong", "This applies to none of these jobs."), terms, delays]);

  const question = label(exactJobs(found.matched));
  const removal = DESTRUCTIVE_ACTS.includes(change) && el("p", "This cannot be undone.", followUpWarning([...found.followUps.values()]));
  return box([el("strong", `${question}?`), terms, removal, delays], el("button.armed", { onclick: () => confirmProposal(proposal) }, question));
}

/** Says how many of the jobs to run are retries, and offers to run only those. */
function delaysApart({ change, selection, found, scheduled }) {
  if (scheduled.error) return el("p.fault", prose(`Some may have been pushed or snoozed for later: ${scheduled.error}`));

  const later = `${exactJobs(scheduled.matched)} pushed or snoozed for later`;
  // A snoozed job keeps its reason, so the leader runs only the retries among the jobs that a reason selects.
  if (selection.reason || selection.retrying === "true") return el("p", `This is only for retries, and spares ${later}.`);

  const retries = Math.max(0, found.matched - scheduled.matched);
  const onlyRetries = el("button", { onclick: () => propose(change, { ...selection, retrying: "true" }) }, "Only the retries…");
  return el("p", `Among them: ${exactJobs(retries)} to be retried, and ${later}. `, retries > 0 && scheduled.matched > 0 && onlyRetries);
}

/** A batch ends when its last member is removed, just as if that were done. */
function followUpWarning(jobs) {
  if (!jobs.length) return null;

  const links = jobs.slice(0, SHOWN_FOLLOW_UPS).map((job, index) =>
    [index > 0 && ", ", el("a", { href: jobAddress(job) }, `${shortId(job.id)} of ${job.channel}`)]);
  return [
    jobs.length === 1 ? " It may end a batch, and so release the follow-up " : " It may end batches, and so release the follow-ups ",
    links,
    jobs.length > SHOWN_FOLLOW_UPS && " and others",
    ". Cancel a follow-up first if it must not run.",
  ];
}

/** Counts again, and asks again if there are more jobs. They would otherwise take the places of those that were counted. */
async function confirmProposal(own) {
  const confirmed = own.found;
  own.found = { isPartial: true };
  render();

  const selection = { ...own.selection, allows: own.change, from: confirmed.start };
  for await (const found of scan(selection, 0, own.counting.signal)) {
    own.found = found;
    render();
  }

  const { error, isPartial, matched } = own.found;
  if (proposal !== own || error || isPartial) return;
  if (matched > confirmed.matched) return say({ text: "More jobs match by now, so nothing has changed yet." });
  await carryOut({ ...own, found: confirmed });
}

async function carryOut({ change, selection, found }) {
  proposal = null;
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
