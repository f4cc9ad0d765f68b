// The buttons that change something, and the message with their outcome.

const HAS_ACTIONS = document.documentElement.classList.contains("actions");
/** These cannot be undone, so their buttons must be pressed twice. */
const DESTRUCTIVE_ACTS = ["discard", "cancel", "discard-shown"];
const CONFIRM_MILLIS = 4000;
const MESSAGE_MILLIS = 8000;

/** The button that waits for its confirmation: { key, action, confirmation, at }. */
let armed = null;
/** { text, isError } */
let message = null;
/** The keys of the buttons whose actions have no outcome yet. */
const underWay = new Set();

/** `action` is an `Action` of `overview/snapshot.rs`. With a `confirmation`, the button shows that, and needs a second press. */
function actionButton(label, action, confirmation = DESTRUCTIVE_ACTS.includes(action.act) && "Confirm") {
  if (!HAS_ACTIONS) return null;

  // The focus stays on a button that turns from Pause to Resume, and never passes to one that does something else.
  const key = JSON.stringify({ ...action, act: action.act.replace("resume", "pause"), cursor: null });
  const isArmed = armed?.key === key;
  return changingButton("button.action", {
    key,
    class: isArmed && "armed",
    change: `${action.act} ${key}`,
    onpress: (click) => press(click, key, action, confirmation),
  }, isArmed ? armed.confirmation : label);
}

function press(click, key, action, confirmation) {
  if (underWay.has(key)) return;

  if (!confirmation) {
    act(click, key, action);
  } else if (armed?.key !== key) {
    // The other label must not move the button away from the pointer.
    click.target.style.minWidth = `${click.target.offsetWidth}px`;
    arm({ key, action, confirmation, at: performance.now() });
  } else if (performance.now() - armed.at >= DOUBLE_CLICK_MILLIS) {
    // The action of the first press spares the jobs that have failed since.
    act(click, key, armed.action);
  }
}

function arm(pressed) {
  armed = pressed;
  render();

  setTimeout(() => {
    if (armed === pressed) armed = null;
    render();
  }, CONFIRM_MILLIS);
}

async function act(click, key, action) {
  noteChange(click);
  armed = null;
  say({ text: "Working…" });

  underWay.add(key);
  const outcome = await outcomeOf(action);
  underWay.delete(key);
  conclude(outcome);
}

function conclude(outcome) {
  tell(outcome);
  loadJobs();
}

/** Shows a message for a while. An error stays until it is dismissed, or the view is left. */
function tell(outcome) {
  say(outcome);
  if (outcome.isError) return;
  setTimeout(() => {
    if (message === outcome) say(null);
  }, MESSAGE_MILLIS);
}

async function outcomeOf(action) {
  const subject = `${capitalized(action.act.replace("-shown", "").replace("-", " "))} (queue “${action.channel}”)`;
  try {
    const { ok, text } = await request("act", { body: JSON.stringify(action) });
    return ok ? { text } : { text: `${subject}. Error: ${text}`, isError: true };
  } catch (error) {
    return { text: `${subject}. Outcome unknown: ${whyUnanswered(error)}.`, isError: true };
  }
}

function say(next) {
  message = next;
  render();
}

function messageBox() {
  return el("div.message", { class: message?.isError && "level2" },
    el("output", message && prose(message.text)),
    stopButton(),
    message?.isError && el("button", { onclick: () => say(null) }, "Dismiss"));
}

function pauseButton({ name: channel, paused }) {
  return paused ? actionButton("Resume", { act: "resume", channel }) : actionButton("Pause", { act: "pause", channel });
}

/** A follow-up that has failed because its batch is incomplete. A retry would run it without the missing members. */
const lacksMembers = (job) => job.cause === "incomplete_batch";

function jobButtons(job) {
  const { channel, id, state, after_batch } = job;
  const button = (label, act, confirmation) => actionButton(label, { act, channel, id }, confirmation);
  if (state === "failed" && lacksMembers(job)) return [button("Run anyway", "retry", "Confirm"), button("Discard", "discard")];
  if (state === "failed") return [button("Retry", "retry"), button("Discard", "discard")];
  // Only the end of its batch releases a follow-up.
  if (state === "delayed" && !after_batch) return [button("Run now", "run-now"), button("Cancel", "cancel")];
  return STATES.includes(state) ? [button("Cancel", "cancel")] : [];
}
