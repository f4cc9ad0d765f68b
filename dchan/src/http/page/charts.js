// Charts of the last hour. A history has one value for each minute, and ends with the present one.

const MINUTES = 60;

/** Adds histories, which may be shorter than the hour. */
function hourOf(histories) {
  const hour = Array(MINUTES).fill(0);
  for (const history of histories) {
    for (let back = 1; back <= Math.min(history.length, MINUTES); back++) {
      hour[MINUTES - back] += history.at(-back);
    }
  }
  return hour;
}

/** The next round number whose half is round, too. */
function axisTop(highest) {
  const power = 10 ** Math.floor(Math.log10(Math.max(highest, 1)));
  const steps = power > 1 ? [1.2, 1.6, 2, 3, 4, 6, 8, 10] : [2, 4, 6, 8, 10];
  return power * steps.find((step) => step * power >= highest);
}

/** Stacked bars. `series` has a whole hour for each name, which is also the class of its bars. */
function barChart(series, format = whole) {
  const names = Object.keys(series);
  const totals = hourOf(Object.values(series));
  const peak = Math.max(...totals);
  const top = axisTop(peak);

  const bars = totals.map((_, minute) => {
    const when = minute === MINUTES - 1 ? "Now" : ago((MINUTES - 1 - minute) * 60);
    const values = names.map((name) => `${format(series[name][minute])} ${name}`);
    const parts = names.map((name) => series[name][minute] > 0 && el("i", { class: name, share: series[name][minute] / top }));
    return el("div", { "data-tip": `${when}: ${values.join(", ")}` }, parts);
  });

  const label = `${names.join(" and ")} in each minute of the last hour, at most ${format(peak)}`;
  return el("div.chart", { role: "img", "aria-label": label },
    el("div.scale", [top, top / 2, 0].map((value) => el("span", format(value)))),
    el("div.bars", bars),
    el("div.times", ["1 h ago", "30 min ago", "now"].map((text) => el("span", text))));
}

/** A chart for a table. It reaches at least up to `minTop`, so that small waves look small. */
function sparkline(history, minTop) {
  if (!history.some(Boolean)) return null;

  const top = Math.max(minTop, ...history);
  const points = hourOf([history]).map((value, minute) => `${minute} ${(20 - 20 * value / top).toFixed(1)}`);
  const outline = `M${points.join("L")}`;
  return el("svg.sparkline", { viewBox: "0 0 59 20", preserveAspectRatio: "none", "aria-hidden": true },
    el("path.area", { d: `${outline}V20H0` }),
    el("path", { d: outline }));
}
