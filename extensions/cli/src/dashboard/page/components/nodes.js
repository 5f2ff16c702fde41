// Shows nodes as tiles and as a table.

import { goneAt, isGone, live, nodesNamed } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { count, latency, naturalOrder, percent, rate } from "../lib/format.js";
import { linkList, nodeLink, serviceLink } from "./links.js";
import { failureCount, badge, choice, hint, loading, note, section, table, when } from "./parts.js";
import { address } from "../lib/route.js";

// Above this count, tiles are too small to show a name.
const MAX_NAMED_TILES = 48;
// Above this count, tiles show only the name on a phone.
const MAX_DETAILED_TILES = 8;
const MAX_LOST_TILES = 24;
const MAX_ROWS = 8;
// Seconds after which a lost node sorts below nodes that are currently failing.
const RECENT_LOSS_SECONDS = 3600;

// In the sort order of the table.
const STATES = {
  silent: { mark: "?", tone: "bad", meaning: "unresponsive" },
  lost: { mark: "✕", tone: "bad", meaning: "crashed or partitioned" },
  failing: { mark: "!", tone: "warn", meaning: "calls are failing" },
  draining: { mark: "↓", tone: "warn", meaning: "shutting down" },
  drained: { mark: "‖", tone: "quiet", meaning: "out of service" },
  left: { tone: "quiet" },
  up: { tone: "good" },
};
const ORDER = Object.keys(STATES);

const MEASURES = [
  { key: "cpu_permille", title: "CPU", format: percent, top: 1000 },
  { key: "memory_permille", title: "memory", format: percent, top: 1000 },
  { key: "calls_per_second", title: "calls", format: (value) => `${rate(value)}/s` },
  { key: "p99_us", title: "p99", format: latency },
];
let measure = MEASURES[0];

const stateOf = (node) => (node.state === "up" && node.failed_per_second > 0 ? "failing" : node.state);
export const stateBadge = (node) => badge(STATES[stateOf(node)]?.tone ?? "quiet", stateOf(node));

// The live node that has the same name as a departed node.
export const successor = (node) => (isGone(node) ? nodesNamed(node.name).find((one) => !isGone(one)) : undefined);

export const addressOf = (node) => node?.address && [
  node.address,
  node.reach === "relayed" && [" ", h("span.dim.small.whole", { title: "Reached through a relay. This is its private address." }, "behind a NAT")],
];

const rank = (node) => {
  if (successor(node)) return ORDER.indexOf("left");
  return ORDER.indexOf(node.state === "lost" && node.gone_seconds > RECENT_LOSS_SECONDS ? "drained" : stateOf(node));
};
const byName = (a, b) => naturalOrder(a.name, b.name) || naturalOrder(a.id, b.id);

// Sorts nodes that need attention first, and departed nodes by most recent departure.
export const byAttention = (nodes) =>
  [...nodes].sort((a, b) => rank(a) - rank(b) || (a.gone_seconds ?? 0) - (b.gone_seconds ?? 0) || byName(a, b));

const load = (node) => {
  if (isGone(node)) return [when(goneAt(node)), successor(node) && [" ", hint("restarted")]];
  if (node.calls_per_second === undefined) return h("span.dim", "no metrics");
  return [
    node.failed_per_second > 0 && [failureCount(node.failed_per_second, (value) => `${rate(value)} failed/s`), " · "],
    node.errors_per_second > 0 && [h("span.whole.warn", `${rate(node.errors_per_second)} errors/s`), " · "],
    h("span.whole", `${rate(node.calls_per_second)} calls/s`), " · ", h("span.whole", `CPU ${percent(node.cpu_permille)}`),
  ];
};

// Each label as `key=value`.
export const labelsOf = (node) => Object.entries(node.labels ?? {}).flatMap(([key, values]) => values.map((value) => `${key}=${value}`));

export const nodeTable = (rows, options) => table({
  id: "nodes", rows, key: (node) => node.id, ...options,
  rowClass: (node) => (rank(node) === ORDER.indexOf("left") ? "old" : null),
  columns: [
    ["Node", "lead", (node) => [nodeLink(node), node.tags.map((tag) => [" ", h("span.tag", tag)])], "17%"],
    ["State", "plain", stateBadge, "6rem"],
    ["Load or departure", "text", load, "23%"],
    ["Machine", "fact", (node) => node.machine, "11%"],
    ["Address", "fact", addressOf, "18%"],
    ["Services", "fact", (node) => linkList(node.services, serviceLink, 3)],
  ],
});

const tile = (node, top, isSmall) => {
  const state = stateOf(node);
  const mark = STATES[state]?.mark;
  const value = node[measure.key];
  const figure = value !== undefined && measure.format(value);
  const title = [`${node.name}: ${state}`, node.machine, node.address, figure && `${measure.title} ${figure}`].filter(Boolean).join("\n");
  const attributes = {
    key: node.id, class: state, href: address("node", node.id), title, "aria-label": title,
    style: { "--load": Math.min(1, (value ?? 0) / top).toFixed(2) },
    // The keyboard uses the table instead of hundreds of tiles.
    tabindex: isSmall ? -1 : null,
  };
  if (isSmall) return h("a.tile", attributes, mark);
  return h("a.tile", attributes,
    h("span.line", h("strong", mark && `${mark} `, node.name), h("span.figure", figure || state)),
    h("span.where", node.machine), h("span.where", node.address));
};

const legend = (top) =>
  h("ul.legend",
    h("li", `${measure.title} 0`, h("span.scale"), measure.format(top)),
    Object.entries(STATES).filter(([, { mark }]) => mark).map(([state, { mark, meaning }]) =>
      h("li", h("span.tile", { class: state }, mark), `${state}: ${meaning}`)));

const tally = (nodes) =>
  ["up", "silent", "draining", "drained", "lost", "left"]
    .map((state) => [nodes.filter((node) => node.state === state).length, state])
    .filter(([number]) => number > 0)
    .map(([number, state]) => `${count(number)}\u00a0${state}`)
    .join(" · ");

export const nodesSection = () => {
  const head = { id: "nodes", title: "Nodes" };
  if (!live.nodes) return section(head, loading());
  if (!live.nodes.length) return section(head, note("no nodes"));
  const rows = byAttention(live.nodes);
  const lost = rows.filter((node) => node.state === "lost" && !successor(node)).slice(0, MAX_LOST_TILES);
  const tiles = [...rows.filter((node) => !isGone(node)), ...lost].sort(byName);
  const top = measure.top ?? Math.max(1, ...tiles.map((node) => node[measure.key] ?? 0));
  const isSmall = tiles.length > MAX_NAMED_TILES;
  const limit = Math.min(MAX_ROWS, rows.filter((node) => stateOf(node) !== "up").length);
  const controls = choice("Tile colour", MEASURES.map((one) => [one.title, one]), measure, (one) => (measure = one));
  return section({ ...head, aside: tally(rows), controls },
    h("div", { id: "map", class: isSmall ? "many" : tiles.length > MAX_DETAILED_TILES ? "some" : null }, tiles.map((node) => tile(node, top, isSmall))),
    legend(top),
    nodeTable(rows, { limit, label: `List all ${count(rows.length)}` }));
};
