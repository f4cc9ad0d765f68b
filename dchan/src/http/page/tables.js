// Tables that are sorted, filtered and shown a part at a time.
//
// A column has a `head`, perhaps with a `hint`, and a `cell` for each row. It can be sorted if it has a `value`. Problems
// highlight it by its `field`. Its `css` says what it holds, and from which width on it is shown.

/** How many rows a table has at first, and how many each click adds. Thousands would make every update slow. */
const FIRST_ROWS = 25;
const MORE_ROWS = 100;
const COLLATOR = new Intl.Collator("en", { numeric: true });

/** What the user has chosen for each table, by its id: { head, sign, isReversed, extraRows }. */
const tableChoices = new Map();
let filterText = "";

function textColumn(head, value, { css = "", cell = (row) => line(value(row)), ...rest } = {}) {
  return { head, value, cell, css: `text ${css}`, ...rest };
}

function numberColumn(head, field, { css = "", format = whole, value = (row) => row[field], href, hint } = {}) {
  const cell = (row) => {
    const number = value(row);
    if (!number) return el("span.zero", number === 0 ? "0" : UNKNOWN);
    return href?.(row) ? el("a", { href: href(row) }, format(number)) : format(number);
  };
  return { head, field, value, cell, hint, css: `number ${css}` };
}

function buttonColumn(cell, css = "") {
  return HAS_ACTIONS && { head: el("span.unseen", "Actions"), cell, css: `controls ${css}` };
}

const matchesFilter = (words) => words.join("\n").toLowerCase().includes(filterText.trim().toLowerCase());

/** A card with a table, or nothing if there are no rows. */
function tableCard({ title, aside, ...options }) {
  const { id, rows, total = rows.length } = options;
  if (!rows.length) return null;

  const repeatsHeading = title.toLowerCase() === route().kind && !aside;
  return card({ id, title: !repeatsHeading && title, count: whole(total), aside }, table(options));
}

/**
 * `keyOf` identifies a row, `troubles` returns its problems, and `words` what the filter finds it by. `total` counts
 * the rows together with those that the server has left out.
 */
function table({ id, rows, keyOf, troubles = () => [], words, total = rows.length, first = FIRST_ROWS, ...options }) {
  const columns = options.columns.filter(Boolean);
  const choice = choiceOf(id);

  const isFiltered = words && filterText && !route().name;
  const found = isFiltered ? rows.filter((row) => matchesFilter(words(row))) : [...rows];
  if (!found.length) return empty("Nothing here matches the filter.");

  // Both sorts are stable, so the caller's order decides among equals.
  const sorted = columns.find((column) => column.head === choice.head);
  if (sorted) found.sort((a, b) => choice.sign * compare(sorted.value(a), sorted.value(b)));
  else found.sort((a, b) => worstLevel(troubles(b)) - worstLevel(troubles(a)));

  const shown = found.slice(0, first + choice.extraRows);
  return [
    el("div.scroller", el("table",
      el("thead", el("tr", columns.map((column) => headCell(column, choice)))),
      el("tbody", shown.map((row) => tableRow(row, keyOf(row), columns, troubles(row)))))),
    restFooter(choice, shown.length, found.length, total),
  ];
}

function choiceOf(id) {
  if (!tableChoices.has(id)) tableChoices.set(id, { extraRows: 0 });
  return tableChoices.get(id);
}

const compare = (a, b) => typeof a === "string" ? COLLATOR.compare(a, b) : (a ?? -1) - (b ?? -1);

function headCell(column, choice) {
  const { head, css, hint, value } = column;
  const order = choice.sign > 0 ? "ascending" : "descending";
  return el("th", { class: css, scope: "col", title: hint, "aria-sort": choice.head === head ? order : null },
    value ? el("button", { onclick: () => sortBy(column, choice) }, head) : head);
}

/** Sorts by a column, then the other way round, then as at first. */
function sortBy({ head, css }, choice) {
  if (choice.head !== head) Object.assign(choice, { head, sign: css.includes("text") ? 1 : -1, isReversed: false });
  else if (!choice.isReversed) Object.assign(choice, { sign: -choice.sign, isReversed: true });
  else choice.head = null;
  render();
}

function tableRow(row, key, columns, troubles) {
  const level = worstLevel(troubles);
  const cells = columns.map(({ css, field, cell }, index) => {
    const cellLevel = worstLevel(troubles.filter((trouble) => trouble.cells.includes(field)));
    const content = el("div.cell", { class: cellLevel && `level${cellLevel}` }, cell(row), index === 0 && level > 0 && mark(level));
    return el("td", { class: css }, content);
  });
  return el("tr", { key, onclick: openRow }, cells);
}

/** All of a row opens it, unless a text in it was selected. */
function openRow({ target, currentTarget: row }) {
  if (!target.closest("a, button") && getSelection().isCollapsed) row.cells[0].querySelector("a")?.click();
}

/** Says how many of all rows are shown, and offers more if the page has them. */
function restFooter(choice, shown, available, total) {
  if (shown >= total) return null;

  const showMore = ({ target }) => {
    const list = target.closest("footer").previousElementSibling;
    choice.extraRows += MORE_ROWS;
    render();

    // The button has moved away or is gone, so the keyboard goes on at the first new row.
    const row = list.querySelectorAll("li, tbody tr")[shown];
    row?.setAttribute("tabindex", -1);
    (row?.querySelector("a") ?? row)?.focus();
  };
  return el("footer",
    `Showing ${whole(shown)} of ${whole(total)}`,
    shown < available && el("button", { onclick: showMore }, "Show more"));
}
