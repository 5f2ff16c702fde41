// Shows nodes as tiles and as a table.

import { goneAt, isGone, live, nodesCalled } from "./data.js";
import { h } from "./dom.js";
import { count, latency, naturally, percent, rate } from "./format.js";
import { linkList, nodeLink, serviceLink } from "./links.js";
import { alarming, badge, choice, hint, loading, note, section, table, when } from "./parts.js";
import { address } from "./route.js";

// With more tiles, they have no room for a name.
const MANY = 48;
// With more, a phone shows only their names.
const FEW = 8;
const MOST_LOST_TILES = 24;
const MOST_ROWS = 8;
// A node that was lost so many seconds ago no longer comes before those that fail now.
const LONG_AGO = 3600;

// In the order of the table.
const STATES = {
  silent: { mark: "?", tone: "bad", meaning: "does not answer" },
  lost: { mark: "✕", tone: "bad", meaning: "crashed or cut off" },
  failing: { mark: "!", tone: "warn", meaning: "calls fail there" },
  draining: { mark: "↓", tone: "warn", meaning: "shuts down" },
  drained: { mark: "‖", tone: "quiet", meaning: "taken out of use" },
  left: { tone: "quiet" },
  up: { tone: "good" },
};
const ORDER = Object.keys(STATES);

const MEASURES = [
  { key: "cpu_permille", title: "CPU", write: percent, top: 1000 },
  { key: "memory_permille", title: "memory", write: percent, top: 1000 },
  { key: "calls_per_second", title: "calls", write: (value) => `${rate(value)}/s` },
  { key: "p99_us", title: "p99", write: latency },
];
let measure = MEASURES[0];

const stateOf = (node) => (node.state === "up" && node.failed_per_second > 0 ? "failing" : node.state);
export const stateBadge = (node) => badge(STATES[stateOf(node)]?.tone ?? "quiet", stateOf(node));

// The living node that has the name of one that is gone.
export const successor = (node) => (isGone(node) ? nodesCalled(node.name).find((one) => !isGone(one)) : undefined);

export const addressOf = (node) => node?.address && [
  node.address,
  node.reach === "relayed" && [" ", h("span.dim.small.whole", { title: "It is reached through a relay. The address is that in its own network." }, "behind a NAT")],
];

const rank = (node) => {
  if (successor(node)) return ORDER.indexOf("left");
  return ORDER.indexOf(node.state === "lost" && node.gone_seconds > LONG_AGO ? "drained" : stateOf(node));
};
const byName = (a, b) => naturally(a.name, b.name) || naturally(a.id, b.id);

// Those that need attention first, and of those that are gone the last first.
export const byAttention = (nodes) =>
  [...nodes].sort((a, b) => rank(a) - rank(b) || (a.gone_seconds ?? 0) - (b.gone_seconds ?? 0) || byName(a, b));

const load = (node) => {
  if (isGone(node)) return [when(goneAt(node)), successor(node) && [" ", hint("runs again")]];
  if (node.calls_per_second === undefined) return h("span.dim", "no figures");
  return [
    node.failed_per_second > 0 && [alarming(node.failed_per_second, (value) => `${rate(value)} failed/s`), " · "],
    h("span.whole", `${rate(node.calls_per_second)} calls/s`), " · ", h("span.whole", `CPU ${percent(node.cpu_permille)}`),
  ];
};

export const nodeTable = (rows, options) => table({
  id: "nodes", rows, key: (node) => node.id, ...options,
  rowClass: (node) => (rank(node) === ORDER.indexOf("left") ? "old" : null),
  columns: [
    ["Node", "lead", (node) => [nodeLink(node), node.tags.map((tag) => [" ", h("span.tag", tag)])], "17%"],
    ["State", "plain", stateBadge, "6rem"],
    ["Load, or gone since", "text", load, "23%"],
    ["Machine", "fact", (node) => node.machine, "11%"],
    ["Address", "fact", addressOf, "18%"],
    ["Services", "fact", (node) => linkList(node.services, serviceLink, 3)],
  ],
});

const tile = (node, top, isSmall) => {
  const state = stateOf(node);
  const mark = STATES[state]?.mark;
  const value = node[measure.key];
  const figure = value !== undefined && measure.write(value);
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
    h("li", `${measure.title} 0`, h("span.scale"), measure.write(top)),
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
  if (!live.nodes.length) return section(head, note("no nodes are known"));
  const rows = byAttention(live.nodes);
  const lost = rows.filter((node) => node.state === "lost" && !successor(node)).slice(0, MOST_LOST_TILES);
  const tiles = [...rows.filter((node) => !isGone(node)), ...lost].sort(byName);
  const top = measure.top ?? Math.max(1, ...tiles.map((node) => node[measure.key] ?? 0));
  const isSmall = tiles.length > MANY;
  const most = Math.min(MOST_ROWS, rows.filter((node) => stateOf(node) !== "up").length);
  const controls = choice("Colour of the tiles", MEASURES.map((one) => [one.title, one]), measure, (one) => (measure = one));
  return section({ ...head, aside: tally(rows), controls },
    h("div", { id: "map", class: isSmall ? "many" : tiles.length > FEW ? "some" : null }, tiles.map((node) => tile(node, top, isSmall))),
    legend(top),
    nodeTable(rows, { most, label: `List all ${count(rows.length)}` }));
};
