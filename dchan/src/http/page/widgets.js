// The small parts that all views are made of.

/** Outlines on a grid of 16 by 16. */
const ICONS = {
  overview: "M2.5 13.5v-5M6.2 13.5v-11M9.8 13.5v-7M13.5 13.5v-9",
  queues: "M2 5l6-3 6 3-6 3zM2 8l6 3 6-3M2 11l6 3 6-3",
  batches: "M2 4l1.5 1.5 2.5-3M9 4h5M2 11.5l1.5 1.5 2.5-3M9 11.5h5",
  schedules: "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8M8 5v3l2 1.5",
  topics: "M2 8h12M5 8c3 0 2-5 5-5h4M5 8c3 0 2 5 5 5h4",
  outboxes: "M2 10v3.5h12V10M8 10V2.5M5 5.5l3-3 3 3",
  singletons: "M3.5 14V2.5h9l-2 3 2 3h-9",
  channels: "M2 4l4 4-4 4M9 4l4 4-4 4",
  services: "M2 5h11l-2.5-2.5M14 11H3l2.5 2.5",
  nodes: "M2 2.5h12v4H2zM2 9.5h12v4H2zM4.5 4.5h.1M4.5 11.5h.1",
  hint: "M1.5 8a6.5 6.5 0 1 0 13 0a6.5 6.5 0 1 0-13 0M8 7.5V11M8 5v.1",
  warning: "M8 2l6.5 11.5h-13zM8 6.5V9M8 11.3v.1",
  critical: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM8 4.8v3.7M8 11v.1",
};
const LEVELS = ["hint", "warning", "critical"];

const icon = (name) => el("svg.icon", { viewBox: "0 0 16 16", "aria-hidden": true }, el("path", { d: ICONS[name] }));

/** The shape tells the level of a problem, and the colour repeats it. */
function mark(level) {
  return el("span.mark", { class: `level${level}`, role: "img", "aria-label": LEVELS[level] }, icon(LEVELS[level]));
}

const soft = (text) => el("span.soft", text);
const badge = (text, tone) => el("span.badge", { class: tone }, text);
/** Marks what only the leader of the replicated queues reports, while they have none. */
const lastSeenBadge = () => lacksLeader() && badge("as last seen", "level2");
const empty = (...content) => el("p.empty", content);
const buttons = (...all) => el("div.buttons", all);

/** A user's text on one line, which is cut if it is too long. With `href`, it is a link. */
const line = (text, href) => el(href ? "a.line" : "span.line", { href: href || null, title: text, dir: "auto" }, text);

const channelLink = (name) => line(name, address(`channel/${name}`));
const nodeLink = (addr) => line(nodeName(addr), address(`node/${addr}`));
const nodeWithAddress = (addr) => el("div.stack", nodeLink(addr), nodeName(addr) !== addr && el("small", line(addr)));

/** The first of several names as a link, and the number of the others. */
function firstOf(names, link) {
  const [first, ...others] = new Set(names);
  return first && [link(first), others.length > 0 && badge(`+${others.length}`)];
}

/** Sentences of the server, with `commands` as code. What they quote comes from users, and stays as it is. */
function prose(text) {
  return text.split(/(“.*”|`[^`]+`)/s).map((part, index) => {
    const isCode = index % 2 === 1 && part.startsWith("`");
    return isCode ? el("code", unbroken(part.slice(1, -1))) : unbroken(part);
  });
}

/** Keeps browsers from breaking names, addresses and options at their hyphens and slashes. */
function unbroken(text) {
  return text.split(/( )/).map((word) => /[-/:]./.test(word) ? el("span.word", word) : word);
}

/** The id gets a suffix, because a browser scrolls to an element whose id is the address. */
function card({ id, title, count, aside }, ...content) {
  const header = title && el("header", el("h2", title, count && badge(count)), aside);
  return el("section.card", { id: id && `${id}-card` }, header, content);
}

/** Shows pairs of a label and a value, apart from those without a value. */
function facts(pairs) {
  const known = pairs.filter(([, value]) => value);
  return el("dl.facts", known.map(([label, value]) => el("div", { key: label }, el("dt", label), el("dd", value))));
}

/** A bar whose parts have these shares, by their classes. A text beside it says the same. */
function meter(shares) {
  const parts = Object.entries(shares).filter(([, share]) => share > 0);
  return el("span.meter", parts.map(([tone, share]) => el("i", { class: tone, share })));
}

/** A field that leads to the address that `addressOf` returns for its text. */
function searchForm(field, addressOf) {
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = addressOf(event.target.elements[0].value);
    event.target.reset();
  };
  return el("form", { onsubmit }, searchField(field));
}

function searchField({ label, shortcut, ...properties }) {
  const input = el("input", { type: "search", placeholder: label, "aria-label": label, autocomplete: "off", ...properties });
  return el("div.search", input, el("kbd", { "aria-hidden": true }, shortcut));
}
