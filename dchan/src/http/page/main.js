// Draws the page, and follows the address, the keys and the clock.

/** For each address that was left, how far it was scrolled. */
const scrollPositions = new Map();

function render() {
  const focused = document.activeElement;
  const row = focused.closest("tbody tr");
  const neighbour = row?.nextElementSibling ?? row?.previousElementSibling;
  patch(find("#app"), [frame()]);
  noteDisplacement();

  // An element loses the focus when it is moved. If it is gone, the focus goes to a link, where Enter changes nothing.
  if (focused !== document.activeElement) {
    const heirs = [focused, neighbour?.querySelector("a"), find("h1")];
    heirs.find((heir) => heir?.isConnected)?.focus({ preventScroll: true });
  }

  if (!snapshot) return;
  const problems = feed.error ? "stale" : snapshot.troubles.length;
  document.title = `${problems ? `(${problems}) ` : ""}${find("h1").textContent} · ${visible(snapshot.cluster)}`;
}

function onNavigation({ oldURL }) {
  const left = new URL(oldURL).hash;
  scrollPositions.set(left, scrollY);
  armed = null;
  pointer.aim = null;
  shownReasons = [];
  withdrawProposal();
  if (message?.isError) message = null;
  loadJobs();
  render();

  // Only an entry of the history that was shown before has a state. The user then goes on where they have left it.
  if (history.state) {
    scrollTo(0, scrollPositions.get(location.hash) ?? 0);
    stops().findLast((stop) => stop.hash === left)?.focus({ preventScroll: true });
    return;
  }

  history.replaceState("shown", "");
  scrollTo(0, 0);
  if (!document.activeElement.closest("#tabs")) find("h1")?.focus();
  document.getElementById(`${route().show}-card`)?.scrollIntoView();
}

/** What the arrow keys go to. */
function stops() {
  const all = [...document.querySelectorAll("main :is(a, button)")];
  return all.filter((stop) => !stop.closest("th") && stop.checkVisibility());
}

/** Goes to the next stop or the previous one. Those in the same row are left to the Tab key. */
function move(isDown) {
  const from = document.activeElement.closest("tr") ?? document.activeElement;
  const side = isDown ? Node.DOCUMENT_POSITION_FOLLOWING : Node.DOCUMENT_POSITION_PRECEDING;
  const beyond = stops().filter((stop) => stop.closest("tr") !== from && from.compareDocumentPosition(stop) & side);

  const next = beyond.at(isDown ? 0 : -1);
  const row = next?.closest("tr");
  const firstOfRow = row && beyond.find((stop) => row.contains(stop));
  (firstOfRow ?? next)?.focus();
}

function onEscape(target) {
  if (target.matches("input")) {
    setFilter("");
    target.blur();
  } else if (proposal) {
    withdrawProposal();
    render();
  } else {
    location.hash = find(".parent")?.hash ?? "";
  }
}

function focusField(selector) {
  find(selector)?.focus();
  find(selector)?.select();
}

function onKey(event) {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  // A key that is held down must not confirm what its first press has asked.
  if (key === "Enter" && event.repeat) return event.preventDefault();

  if (key === "ArrowDown" || key === "ArrowUp") move(key === "ArrowDown");
  else if (key === "Escape") onEscape(target);
  else if (target.matches("input")) return;
  else if (key === "/") focusField("#filter");
  else if (key === "j") focusField("#find");
  else if (key === "n") find("#next")?.click();
  else if (key === "f") toggleFreeze();
  else return;
  event.preventDefault();
}

/** A search can take long, so it is repeated only until it has had an answer. */
function refreshJobs() {
  const isDue = !isSearch() || loadedJobs().unconfirmed;
  if (isDue && !loading && !feed.isFrozen && !document.hidden) loadJobs();
}

/** The page drives a change of many jobs, so the browser asks before it is closed. */
function onLeave(event) {
  if (changing) event.preventDefault();
}

history.scrollRestoration = "manual";
history.replaceState("shown", "");
window.onhashchange = onNavigation;
window.onbeforeunload = onLeave;
document.onkeydown = onKey;
document.onpointermove = onPointerMove;
document.onscroll = noteAim;
document.onvisibilitychange = pollSnapshot;
setInterval(pollSnapshot, 1000);
setInterval(refreshJobs, 2000);

render();
pollSnapshot();
loadJobs();
