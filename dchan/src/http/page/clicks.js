// Lets a button that changes something act only once for a click, and only if the user has aimed at it.
//
// The page moves by itself: rows come and go, and a change puts the next row where the pointer is.

/** A second press within this time is a double click. So much time is also too short to notice that a button has moved. */
const DOUBLE_CLICK_MILLIS = 400;

/**
 * The mouse. `button` is the changing button under it, and `displacedAt` says when the page has moved that there. `aim` is
 * the change of the button to which the user has moved it, until they click.
 */
const pointer = { x: -1, y: -1, button: null, displacedAt: -Infinity, aim: null };
/** Where and when a change was last made: { box, at }. */
let lastChange = null;

/** Describes a button that changes something. `change` is a text that tells what, and `onpress` gets the click. */
function changingButton(selector, { change, onpress, ...properties }, label) {
  const onclick = (event) => {
    if (isRepeated(event)) return;

    const isMeant = !isDisplaced(event, change);
    pointer.aim = null;
    if (isMeant) onpress(event);
    else tell({ text: "The page has moved under the pointer, so nothing has changed." });
  };
  return el(selector, { ...properties, "data-change": change, onclick }, label);
}

/** Call this for the click that makes a change, before the page is drawn again. */
function noteChange({ target, timeStamp }) {
  lastChange = { box: target.getBoundingClientRect(), at: timeStamp };
}

/** The browser counts the clicks of a mouse, by the user's own setting. A key or a script is known only by its time. */
function isRepeated({ detail, target, timeStamp }) {
  if (detail > 1) return true;
  if (!lastChange || timeStamp - lastChange.at >= DOUBLE_CLICK_MILLIS) return false;

  const { left, right, top, bottom } = target.getBoundingClientRect();
  const { box } = lastChange;
  return left < box.right && box.left < right && top < box.bottom && box.top < bottom;
}

function isDisplaced({ detail, target }, change) {
  // A key presses the button that has the focus, which stays with that button wherever it goes.
  if (detail === 0 || target !== pointer.button) return false;

  const isAimedElsewhere = pointer.aim !== null && pointer.aim !== change;
  return isAimedElsewhere || performance.now() - pointer.displacedAt < DOUBLE_CLICK_MILLIS;
}

const buttonAtPointer = () => document.elementFromPoint(pointer.x, pointer.y)?.closest("[data-change]") ?? null;

function onPointerMove({ pointerType, clientX, clientY }) {
  // A finger rests nowhere.
  if (pointerType === "touch") return;

  pointer.x = clientX;
  pointer.y = clientY;
  noteAim();
}

/** Call this when the user has moved the pointer, or scrolled. */
function noteAim() {
  const button = buttonAtPointer();
  if (button === pointer.button) return;

  pointer.button = button;
  pointer.displacedAt = -Infinity;
  pointer.aim = button?.dataset.change ?? null;
}

/** Call this when the page has been drawn. */
function noteDisplacement() {
  const button = buttonAtPointer();
  if (button === pointer.button) return;

  pointer.button = button;
  pointer.displacedAt = performance.now();
}
