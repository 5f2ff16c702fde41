// The parts of which all pages are made: sections, tables, marks and times.

import { now } from "./data.js";
import { h, redraw } from "./dom.js";
import { clock, count, day, duration, exactClock } from "./format.js";
import { route } from "./route.js";

const ROWS = 8;
// What is older is drawn pale.
export const RECENT = 120_000;

// The lists that show all their rows.
const opened = new Set();

export const note = (...text) => h("p.note", ...text);
export const hint = (text) => h("span.dim.small.whole", `· ${text}`);
export const loading = () => h("p.note", "loading …");

// `tone` is "good", "warn", "bad" or "quiet".
export const badge = (tone, text) => h("span.badge", { class: tone }, text);

// A number of failures, which is red unless it is zero.
export const alarming = (number, write = count) => h("span", { class: number > 0 ? "bad" : "dim" }, write(number));

export const ago = (time) => `${duration(now() - time)} ago`;
export const clockOrDay = (time) => (now() - time < 20 * 3600_000 ? clock(time) : day(time));
export const when = (time) =>
  h("time", { title: `${day(time)}, ${exactClock(time)}` }, clockOrDay(time), " ", hint(ago(time)));

// `aside` stands beside the title.
export const section = ({ id, title, aside, controls }, ...content) =>
  h("section", { id, "aria-labelledby": `${id}-title` },
    h("div.title", h("h2", { id: `${id}-title` }, title), aside && h("p.dim", aside), controls),
    ...content);

// Sections in two columns, if there is room.
export const pair = (left, ...right) => h("div.pair", { key: left.key }, left, h("div.stack", right));

// Buttons of which one is pressed. An option is `[text, value]`.
export const choice = (label, options, chosen, choose) =>
  h("div.choice", { role: "group", "aria-label": label }, options.map(([text, value]) => {
    const onclick = () => {
      choose(value);
      redraw();
    };
    return h("button", { type: "button", "aria-pressed": value === chosen, onclick }, text);
  }));

// The head of the page of a node, a service or an event.
export const heading = (kind, name, ...marks) =>
  h("div.heading", h("p.dim", h("a", { href: "#/" }, "Overview"), ` › ${kind}`), h("div.title", h("h1", name), marks));

// A list of `[name, value]`. Those without a value are left out.
export const facts = (...pairs) =>
  h("dl.facts", pairs.filter((one) => one?.[1]).map(([name, value, size]) =>
    h("div", { key: name, class: size }, h("dt", name), h("dd", value))));

// Shows an answer of `ask`, or why there is none.
export const answered = (answer, show) => {
  if (answer.data) return show(answer.data);
  return answer.error ? note("not known: no answer") : loading();
};

// Says that the last request has failed or is overdue.
export const answerWarning = (answer, who) =>
  (answer.error || answer.isStale) && h("p.callout",
    h("strong", `No answer from ${who}`), answer.error ? `: ${answer.error}.` : ".",
    answer.data && ` The tables below are from ${exactClock(answer.at)}.`);

// The first `most` rows, and a button that shows all.
export const shorten = (id, rows, most = ROWS, label = `Show all ${count(rows.length)}`) => {
  const key = `${route.search ? "search" : `${route.kind} ${route.name}`} ${id}`;
  // The button takes the room of one row.
  if (rows.length <= (most && most + 1)) return [rows, null];
  const isOpen = opened.has(key);
  const onclick = ({ currentTarget }) => {
    if (opened.delete(key)) currentTarget.closest("section").scrollIntoView({ block: "nearest" });
    else opened.add(key);
    redraw();
  };
  const button = h("button.more", { type: "button", "aria-expanded": isOpen, onclick }, isOpen ? "Show fewer" : label);
  return [isOpen ? rows : rows.slice(0, most), button];
};

// A column is `[title, kind, cell, width]`. On a phone a row is a paragraph, in which the kinds
// "number" and "fact" get their title, "text" gets a line, and "lead" and "plain" neither.
export const table = ({ id, rows, key, columns, empty, most, label, rowClass }) => {
  if (!rows.length) return note(empty);
  const [shown, button] = shorten(id, rows, most, label);
  const used = columns.filter(Boolean);
  const head = used.map(([title, kind, , width]) => h("th", { scope: "col", class: kind, style: { width } }, title));
  const body = shown.map((row) =>
    h("tr", { key: key(row), class: rowClass?.(row) },
      used.map(([title, kind, cell]) => h("td", { class: kind, "data-title": title }, cell(row)))));
  return [shown.length > 0 && h("table", h("thead", h("tr", head)), h("tbody", body)), button];
};
