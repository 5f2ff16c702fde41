// Draws the history of the cluster or of one node. All charts share the time axis and the pointer.

import { poll, pollSummary, goneAt, isGone, live, now } from "../lib/data.js";
import { h, redraw } from "../lib/dom.js";
import { clock, compact, count, duration, exactClock, latency, percent, rate } from "../lib/format.js";
import { linkList, nameLink } from "./links.js";
import { choice, section } from "./parts.js";

const POLL_INTERVAL = 15_000;
const MINUTE = 60_000;
const RANGES = [["15 min", 15 * MINUTE], ["1 h", 60 * MINUTE], ["4 h", 240 * MINUTE]];
// Minimum span of the time axis, which is shorter than the range in a new cluster.
const MIN_SPAN = 2 * MINUTE;
const TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60];
// Up to this many values, each is drawn with a dot.
const MAX_DOTTED_VALUES = 12;

const sum = (values) => values.reduce((all, value) => all + value, 0);
const highest = (values) => Math.max(0, ...values);

// `minTop` is the minimum upper bound of the y axis, and `join` aggregates the nodes' current
// values. With `isNarrow`, the y axis need not start at zero, so that losing one node in hundreds
// is visible.
const SERIES = [
  { key: "failed_per_second", title: "Failed per second", format: rate, axis: compact, minTop: 2, join: sum, isBad: true },
  { key: "errors_per_second", title: "Errors per second", format: rate, axis: compact, minTop: 2, join: sum },
  { key: "calls_per_second", title: "Calls per second", format: rate, axis: compact, minTop: 2, join: sum },
  { key: "p99_us", title: "Highest p99", nodeTitle: "p99", format: latency, axis: latency, minTop: 1000, join: highest },
  { key: "cpu_permille", title: "Highest CPU", nodeTitle: "CPU", format: percent, axis: percent, minTop: 1000, join: highest },
  { key: "nodes", title: "Live nodes", format: count, axis: count, minTop: 2, isNarrow: true },
];

let range = RANGES[1][1];
// The time under the pointer.
let hovered = null;

const point = (time) => {
  hovered = time;
  redraw();
};

// A round number that is at least `value`, and whose half is round too.
const roundUp = (value) => {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * [1, 2, 3, 4, 6, 8, 10].find((factor) => unit * factor >= value && (unit * factor) % 2 === 0);
};

// The end times of the steps in range, and `x`, which maps a time to a percentage of the axis.
const timeAxis = (history) => {
  const step = 1000 * (history?.step_seconds ?? 15);
  const length = Math.min(history?.calls_per_second.length ?? 0, Math.floor(range / step) + 1);
  const times = Array.from({ length }, (_, at) => history.end_ms - (length - 1 - at) * step);
  const end = times.at(-1) ?? now();
  const span = Math.max(MIN_SPAN, (length - 1) * step);
  return { times, step, span, start: end - span, end, x: (time) => 100 - (100 * (end - time)) / span };
};

const ticks = ({ start, end, span }) => {
  const every = MINUTE * (TICK_MINUTES.find((minutes) => span / (minutes * MINUTE) <= 4) ?? 60);
  const zone = new Date(end).getTimezoneOffset() * MINUTE;
  const times = [];
  for (let time = Math.ceil((start - zone) / every) * every + zone; time <= end; time += every) times.push(time);
  return times;
};

// Node losses within the time axis, newest first. A node that has rejoined is known only from
// incidents.
const losses = (axis) => {
  const summary = pollSummary();
  const all = (live.nodes ?? []).filter((node) => node.state === "lost").map((node) => ({ name: node.name, time: goneAt(node) }));
  for (const one of summary.data?.incidents.filter(({ kind }) => kind === "lost") ?? []) {
    for (const time of [summary.at - one.last_ms, summary.at - one.first_ms]) {
      const isKnown = all.some(({ name, time: known }) => name === one.subject && Math.abs(known - time) < MINUTE / 2);
      if (!isKnown) all.push({ name: one.subject, time });
    }
  }
  return all.filter(({ time }) => time >= axis.start).sort((a, b) => b.time - a.time);
};

const stepAt = ({ times, step }, time) => Math.max(0, Math.min(times.length - 1, Math.round((time - times[0]) / step)));

// The pointer and the arrow keys select a time step.
const handlers = (axis) => {
  const follow = ({ currentTarget, clientX }) => {
    const box = currentTarget.getBoundingClientRect();
    point(axis.start + (axis.span * (clientX - box.left)) / box.width);
  };
  const onkeydown = (event) => {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!direction || event.altKey || !axis.times.length) return;
    event.preventDefault();
    point(hovered === null ? axis.end : axis.times[stepAt(axis, hovered)] + direction * axis.step * (event.shiftKey ? 10 : 1));
  };
  // After a touch the value stays, since the finger has covered it.
  const onpointerleave = (event) => event.pointerType !== "touch" && point(null);
  return { onpointermove: follow, onpointerdown: follow, onpointerleave, onkeydown, onblur: () => point(null) };
};

const valueAxis = (series, values) => {
  const max = Math.max(series.minTop, ...values);
  const span = roundUp(Math.max(10, max - Math.min(...values) + 1));
  return series.isNarrow && max > span ? [max - span, max] : [0, roundUp(max)];
};

const plot = (series, values, axis, marks, chosen) => {
  const [bottom, top] = valueAxis(series, values);
  const y = (value) => 100 - (100 * (value - bottom)) / (top - bottom);
  const verticalLine = (name, time) => {
    const x = `${Math.min(100, axis.x(time)).toFixed(1)}%`;
    return h(`line.${name}`, { x1: x, x2: x, y1: 0, y2: "100%" });
  };
  const dot = (at, r) => h("circle", { cx: `${axis.x(axis.times[at])}%`, cy: `${y(values[at])}%`, r });
  const points = values.map((value, at) => `${axis.x(axis.times[at]).toFixed(2)},${y(value).toFixed(1)}`).join(" ");
  const times = ticks(axis);
  const label = `${series.title} since ${clock(axis.start)}: at most ${series.format(highest(values))}`;
  return h("div.plot", { tabindex: 0, role: "img", "aria-label": label, ...handlers(axis) },
    h("svg",
      [bottom, (bottom + top) / 2, top].map((value) => [
        h("line.grid", { x1: 0, x2: "100%", y1: `${y(value)}%`, y2: `${y(value)}%` }),
        h("text.y", { x: -6, y: `${y(value)}%`, dy: 4 }, value ? series.axis(value) : "0"),
      ]),
      times.map((time, at) => [
        verticalLine("grid", time),
        h("text.x", { x: `${axis.x(time)}%`, y: "100%", dy: 15, class: times.length > 2 && at % 2 ? "minor" : null }, clock(time)),
      ]),
      marks.map((time) => verticalLine("loss", time)),
      values.length > 1 && h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
        bottom === 0 && h("polygon", { points: `${axis.x(axis.times[0])},100 ${points} 100,100` }),
        h("polyline", { points })),
      values.length <= MAX_DOTTED_VALUES && values.map((_, at) => dot(at, 2)),
      chosen !== null && [verticalLine("pointer", axis.times[chosen]), dot(chosen, 3.5)]));
};

const liveValue = (series, node) => {
  if (node) return node[series.key];
  const liveNodes = live.nodes?.filter((one) => !isGone(one));
  return liveNodes && (series.join ? series.join(liveNodes.map((one) => one[series.key] ?? 0)) : liveNodes.length);
};

// Live metrics have only the failures of served calls, which omit a rejected majority or a failed
// job. The history has those, but its last step may have just begun.
const currentValue = (series, node, values) => {
  const recorded = series.isBad ? highest(values.slice(-2)) : 0;
  return recorded > 0 ? Math.max(recorded, liveValue(series, node) ?? 0) : liveValue(series, node);
};

const caption = (result, axis, lost) => {
  if (!result.data) return result.error ? `unavailable: ${result.error}` : "loading …";
  if (result.isStale) return h("span.warn", `no response since ${exactClock(result.at)}`);
  if (!axis.times.length) return "the first samples arrive within a minute";
  // Near a mark, only its nodes are named.
  const near = lost.filter(({ time }) => hovered !== null && Math.abs(time - hovered) < axis.span / 30);
  const known = axis.times.length * axis.step;
  return [
    known < range && h("span", `data covers only the last ${duration(known)}`),
    lost.length > 0 && h("span.losses", "lost: ",
      linkList(near.length ? near : lost, ({ name, time }) => [nameLink(name), ` ${clock(time)}`], 2, ({ name }) => name)),
  ];
};

// The history of `node`, or of the whole cluster if `node` is omitted.
export const historySection = (node) => {
  const result = poll(node ? `api/history/${encodeURIComponent(node.id)}` : "api/history", POLL_INTERVAL);
  const axis = timeAxis(result.data);
  const lost = losses(axis);
  // Simultaneous losses share one mark.
  const marks = [...new Map(lost.map(({ time }) => [Math.round(axis.x(time)), time])).values()];
  const chosen = hovered !== null && axis.times.length ? stepAt(axis, hovered) : null;
  const charts = SERIES.filter((series) => !node || series.join).map((series) => {
    const values = axis.times.length ? result.data[series.key].slice(-axis.times.length) : [];
    const value = chosen === null ? currentValue(series, node, values) : values[chosen];
    const time = chosen !== null ? exactClock(axis.times[chosen]) : live.isStale || live.isLost ? clock(live.at) : "now";
    return h("figure", { id: `chart-${series.key}`, class: series.isBad && highest(values) > 0 ? "failures" : null },
      h("figcaption", h("p.dim", (node && series.nodeTitle) || series.title),
        h("p", h("strong", { class: series.isBad && value > 0 ? "bad" : null }, series.format(value)), " ", h("span.dim", time))),
      result.data ? plot(series, values, axis, marks, chosen) : h("div.plot.blank"));
  });
  const controls = choice("Range", RANGES, range, (length) => (range = length));
  return section({ id: "history", title: "History", aside: caption(result, axis, lost), controls },
    h("div.charts", { class: node ? "four" : "five" }, charts));
};

export const clearHover = () => {
  hovered = null;
};
