// Views describe elements with `el`, and `patch` makes the document match. Elements stay for as long as what they
// show, and so do the focus and the selection. Texts only ever become text nodes, so users' text cannot become markup.
"use strict";

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

const find = (selector) => document.querySelector(selector);

/**
 * Describes an element, as in `el("a.soft", { href }, "text")`. The properties are optional. They are attributes, apart
 * from handlers such as `onclick`, the `key` that identifies the element among its siblings, and `share`, a number from
 * 0 to 1 that the style knows as `--share`. Children are texts, descriptions and lists. False and empty ones are left out.
 */
function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const hasProperties = children[0]?.constructor === Object && !children[0].tag;
  const { key, ...properties } = hasProperties ? children.shift() : {};
  properties.class = [...classes, properties.class].filter(Boolean).join(" ") || null;

  return { tag, key: `${selector} ${key ?? properties.id}`, properties, children };
}

/** Gives `parent` the described children. */
function patch(parent, children) {
  const wanted = byKey(children.flat(Infinity).filter(Boolean));

  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    if (wanted.has(node.key)) kept.set(node.key, node);
    else node.remove();
  }

  let next = parent.firstChild;
  for (const [key, child] of wanted) {
    const node = kept.get(key) ?? createNode(child);
    node.key = key;
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);

    updateNode(node, child);
  }
}

/** Children with the same key, such as the cells of a row, are told apart by their order. */
function byKey(children) {
  const counts = new Map();
  const keyed = new Map();
  for (const child of children) {
    const count = counts.get(child.key) ?? 0;
    counts.set(child.key, count + 1);
    keyed.set(`${count} ${child.key}`, child);
  }
  return keyed;
}

function createNode({ tag }) {
  if (!tag) return document.createTextNode("");
  if (tag === "svg" || tag === "path") return document.createElementNS(SVG_NAMESPACE, tag);
  return document.createElement(tag);
}

function updateNode(node, child) {
  if (!child.tag) {
    const text = node.parentNode.localName === "pre" ? visibleLines(child) : visible(child);
    if (node.data !== text) node.data = text;
    return;
  }

  const before = node.properties ?? {};
  for (const name of Object.keys({ ...before, ...child.properties })) {
    if (before[name] !== child.properties[name]) setProperty(node, name, child.properties[name]);
  }
  node.properties = child.properties;
  patch(node, child.children);
}

function setProperty(element, name, value) {
  if (name.startsWith("on")) element[name] = value;
  // A Content Security Policy forbids the attribute `style`, but not this.
  else if (name === "share") element.style.setProperty("--share", value);
  else if (value === null || value === undefined) element.removeAttribute(name);
  else element.setAttribute(name, name === "title" ? visible(value) : value);
}
