// The buttons that change something, and the message with their outcome.

const HAS_ACTIONS = document.documentElement.classList.contains("actions");
/** These cannot be undone, so their buttons must be pressed twice. */
const DESTRUCTIVE_ACTS = ["discard", "cancel", "discard-shown"];
/** A second press within this time is a double click, and no confirmation. */
const DOUBLE_CLICK_MILLIS = 400;
const CONFIRM_MILLIS = 4000;
const MESSAGE_MILLIS = 8000;

/** The button that waits for its confirmation: { key, action, confirmation, at }. */
let armed = null;
/** { text, isError } */
let message = null;

/** `action` is an `Action` of `overview/snapshot.rs`. */
function actionButton(label, action, confirmation = "Confirm") {
  if (!HAS_ACTIONS) return null;

  // The focus stays on a button that turns from Pause to Resume, and never passes to one that does something else.
  const key = JSON.stringify({ ...action, act: action.act.replace("resume", "pause"), cursor: null });
  const isArmed = armed?.key === key;
  const properties = { key, class: isArmed && "armed", onclick: (event) => press(event.target, key, action, confirmation) };
  return el("button.action", properties, isArmed ? armed.confirmation : label);
}

function press(button, key, action, confirmation) {
  if (!DESTRUCTIVE_ACTS.includes(action.act)) {
    act(action);
  } else if (armed?.key !== key) {
    // The other label must not move the button away from the pointer.
    button.style.minWidth = `${button.offsetWidth}px`;
    arm({ key, action, confirmation, at: performance.now() });
  } else if (performance.now() - armed.at >= DOUBLE_CLICK_MILLIS) {
    // The action of the first press spares the jobs that have failed since.
    act(armed.action);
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

async function act(action) {
  armed = null;
  say({ text: "Working…" });
  conclude(await outcomeOf(action));
}

function conclude(outcome) {
  say(outcome);
  loadJobs();

  // An error stays until it is dismissed, or the view is left.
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

function jobButtons({ channel, id, state, after_batch }) {
  const button = (label, act) => actionButton(label, { act, channel, id });
  if (state === "failed") return [button("Retry", "retry"), button("Discard", "discard")];
  // Only the end of its batch releases a follow-up.
  if (state === "delayed" && !after_batch) return [button("Run now", "run-now"), button("Cancel", "cancel")];
  return STATES.includes(state) ? [button("Cancel", "cancel")] : [];
}
