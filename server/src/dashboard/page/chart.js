// Contention over the last minutes, as an SVG chart and as a sentence.

import { byId, setText } from "./dom.js";
import { count, number, timeOfDay } from "./format.js";

const MARGIN = { top: 8, right: 8, bottom: 22, left: 46 };
const MINUTE_MS = 60_000;

function shape(tag, className, attributes, text = "") {
  const node = document.createElementNS(byId("chart").namespaceURI, tag);
  for (const [name, value] of Object.entries({ class: className, ...attributes })) node.setAttribute(name, value);
  return setText(node, text);
}

/** Splits the samples wherever some are missing. */
function unbrokenRuns({ samples, interval_ms }) {
  const runs = [];
  samples.forEach((sample, index) => {
    if (index === 0 || samples[index - 1].age_ms - sample.age_ms > 3 * interval_ms) runs.push([]);
    runs.at(-1).push(sample);
  });
  return runs;
}

/** The values of the vertical axis: from 0 to at least `peak`, in at most four round steps. */
function valueTicks(peak) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, peak / 4)));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((step) => step * 4 >= peak);
  return Array.from({ length: Math.max(2, Math.ceil(peak / step)) + 1 }, (_, index) => index * step);
}

function axes({ window_ms }, now, values, x, y) {
  const shapes = values.flatMap((value) => [
    shape("path", "grid", { d: `M${x(window_ms)},${y(value)}H${x(0)}` }),
    shape("text", "value", { x: x(window_ms) - 8, y: y(value) + 4 }, number(value)),
  ]);
  const step = x(0) - x(MINUTE_MS) < 60 ? 2 * MINUTE_MS : MINUTE_MS;
  for (let age = now % step; age <= window_ms; age += step) {
    shapes.push(shape("path", "grid", { d: `M${x(age)},${y(0)}v4` }));
    shapes.push(shape("text", "time", { x: x(age), y: y(0) + 18 }, timeOfDay(now - age).slice(0, 5)));
  }
  return shapes;
}

function series(run, x, y) {
  // The repeated first point draws a lone sample as a dot.
  const line = (key) => "M" + [run[0], ...run].map((sample) => `${x(sample.age_ms)},${y(sample[key])}`).join("L");
  return [
    shape("path", "area", { d: `${line("waiters")}V${y(0)}H${x(run[0].age_ms)}Z` }),
    shape("path", "line contended", { d: line("contended") }),
    shape("path", "line waiters", { d: line("waiters") }),
  ];
}

/** Shades the times before and between the runs. */
function gaps({ window_ms, interval_ms }, runs, top, x, y) {
  return runs.flatMap((run, index) => {
    const [from, to] = [runs[index - 1]?.at(-1).age_ms ?? window_ms, run[0].age_ms];
    const box = { x: x(from), y: y(top), width: x(to) - x(from), height: y(0) - y(top) };
    return from - to > 3 * interval_ms ? [shape("rect", "gap", box)] : [];
  });
}

function summary({ samples }, peak, now) {
  const since = `since ${timeOfDay(now - samples[0].age_ms)}`;
  const partial = samples.some((sample) => sample.partial) ? " Some samples omit locks and may be too low." : "";
  if (peak.waiters === 0) return `No waiters in any sample ${since}.${partial}`;
  const size = `${count(peak.waiters, "waiter")} on ${count(peak.contended, "lock")}`;
  return `Peak ${since}: ${size}, at ${timeOfDay(now - peak.age_ms)}.${partial}`;
}

/** Draws an overview's history, and its totals as the last sample. Ages count back from the wall-clock time `now`. */
export function showChart({ history: sampled, totals, age_ms, time: now }) {
  const history = { ...sampled, samples: [...sampled.samples.filter((sample) => sample.age_ms > age_ms), { ...totals, age_ms }] };
  const peak = history.samples.reduce((peak, sample) => (sample.waiters > peak.waiters ? sample : peak));
  const { width, height } = byId("chart").getBoundingClientRect();
  // The chart has no size while another view is shown.
  if (!width) return;
  const values = valueTicks(peak.waiters);
  const [top, runs] = [values.at(-1), unbrokenRuns(history)];
  const x = (age) => width - MARGIN.right - (age / history.window_ms) * (width - MARGIN.left - MARGIN.right);
  const y = (value) => height - MARGIN.bottom - (value / top) * (height - MARGIN.top - MARGIN.bottom);
  byId("chart").replaceChildren(
    ...gaps(history, runs, top, x, y),
    ...axes(history, now, values, x, y),
    ...runs.flatMap((run) => series(run, x, y)),
  );
  // The times in the sentence vary with the request's latency, and a change would clear a selection.
  const sentence = byId("chart-summary");
  if (!getSelection().containsNode(sentence, true)) setText(sentence, summary(history, peak, now));
}
