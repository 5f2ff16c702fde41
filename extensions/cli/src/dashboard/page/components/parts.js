// Shared components: sections, tables, badges and times.

import { now } from "../lib/data.js";
import { h, redraw } from "../lib/dom.js";
import { clock, count, day, duration, exactClock, rate } from "../lib/format.js";
import { route } from "../lib/route.js";

const ROWS = 8;
// Older entries are dimmed.
export const RECENT = 120_000;

// The lists that are expanded to show all rows.
const opened = new Set();

export const note = (...text) => h("p.note", ...text);
export const hint = (text) => h("span.dim.small.whole", `· ${text}`);
export const loading = () => h("p.note", "loading …");

// `tone` is "good", "warn", "bad" or "quiet".
export const badge = (tone, text) => h("span.badge", { class: tone }, text);

// A number of failures, which is red unless it is zero.
export const failureCount = (number, format = count) => h("span", { class: number > 0 ? "bad" : "dim" }, format(number));

// A rate of calls that returned `Err`. It is not red, because such errors are often expected.
export const errorCount = (number) => h("span", { class: number > 0 ? "warn" : "dim" }, rate(number));

export const ago = (time) => `${duration(now() - time)} ago`;
export const clockOrDay = (time) => (now() - time < 20 * 3600_000 ? clock(time) : day(time));
export const when = (time) =>
  h("time", { title: `${day(time)}, ${exactClock(time)}` }, clockOrDay(time), " ", hint(ago(time)));

// `aside` is shown next to the title.
export const section = ({ id, title, aside, controls }, ...content) =>
  h("section", { id, "aria-labelledby": `${id}-title` },
    h("div.title", h("h2", { id: `${id}-title` }, title), aside && h("p.dim", aside), controls),
    ...content);

// Sections in two columns, if the window is wide enough.
export const pair = (left, ...right) => h("div.pair", { key: left.key }, left, h("div.stack", right));

// A group of toggle buttons with one selected. An option is `[text, value]`.
export const choice = (label, options, chosen, choose) =>
  h("div.choice", { role: "group", "aria-label": label }, options.map(([text, value]) => {
    const onclick = () => {
      choose(value);
      redraw();
    };
    return h("button", { type: "button", "aria-pressed": value === chosen, onclick }, text);
  }));

// The heading of a node, service or event page.
export const heading = (kind, name, ...marks) =>
  h("div.heading", h("p.dim", h("a", { href: "#/" }, "Overview"), ` › ${kind}`), h("div.title", h("h1", name), marks));

// A list of `[name, value]` pairs. Pairs without a value are omitted.
export const facts = (...pairs) =>
  h("dl.facts", pairs.filter((one) => one?.[1]).map(([name, value, size]) =>
    h("div", { key: name, class: size }, h("dt", name), h("dd", value))));

// Shows a response from `poll`, or why it is unavailable.
export const whenLoaded = (result, show) => {
  if (result.data) return show(result.data);
  return result.error ? note("unavailable: no response") : loading();
};

// Warns that the last request failed or is overdue.
export const staleWarning = (result, source) =>
  (result.error || result.isStale) && h("p.callout",
    h("strong", `No response from ${source}`), result.error ? `: ${result.error}.` : ".",
    result.data && ` The tables below are from ${exactClock(result.at)}.`);

// The first `limit` rows, and a button that shows all rows.
export const shorten = (id, rows, limit = ROWS, label = `Show all ${count(rows.length)}`) => {
  const key = `${route.search ? "search" : `${route.kind} ${route.name}`} ${id}`;
  // The button takes up one row, so hiding a single row would save nothing.
  if (rows.length <= (limit && limit + 1)) return [rows, null];
  const isOpen = opened.has(key);
  const onclick = ({ currentTarget }) => {
    if (opened.delete(key)) currentTarget.closest("section").scrollIntoView({ block: "nearest" });
    else opened.add(key);
    redraw();
  };
  const button = h("button.more", { type: "button", "aria-expanded": isOpen, onclick }, isOpen ? "Show fewer" : label);
  return [isOpen ? rows : rows.slice(0, limit), button];
};

// A column is `[title, kind, cell, width]`. On a phone a row is a paragraph, in which the kinds
// "number" and "fact" get their title, "text" gets a line, and "lead" and "plain" neither.
export const table = ({ id, rows, key, columns, empty, limit, label, rowClass }) => {
  if (!rows.length) return note(empty);
  const [shown, button] = shorten(id, rows, limit, label);
  const used = columns.filter(Boolean);
  const head = used.map(([title, kind, , width]) => h("th", { scope: "col", class: kind, style: { width } }, title));
  const body = shown.map((row) =>
    h("tr", { key: key(row), class: rowClass?.(row) },
      used.map(([title, kind, cell]) => h("td", { class: kind, "data-title": title }, cell(row)))));
  return [shown.length > 0 && h("table", h("thead", h("tr", head)), h("tbody", body)), button];
};
