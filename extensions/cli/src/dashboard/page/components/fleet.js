// Shows the hubs and their leaves.

import { poll, pollSummary } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { count, duration, latency } from "../lib/format.js";
import { linkList, nameLink, nodeLink } from "./links.js";
import { stateBadge } from "./nodes.js";
import { note, section, staleWarning, table, whenLoaded } from "./parts.js";

const hubs = () => pollSummary().data?.hubs ?? [];
const pollLeaves = (query) => poll(`api/leaves?${new URLSearchParams(query)}`);
const countOrUnknown = (number) => (number === null ? "unknown" : count(number));

const leafTable = ({ rows, total, missing_hubs }) => [
  missing_hubs.length > 0 && h("p.callout", h("strong", "Incomplete"), ": the leaves of ", linkList(missing_hubs, nameLink, 8), " are unknown."),
  table({
    id: "leaves", rows, key: (leaf) => leaf.id, empty: "no leaves are listed",
    label: total > rows.length ? `Show the first ${count(rows.length)}` : undefined,
    columns: [
      ["Leaf", "lead", (leaf) => [leaf.name, leaf.tags.map((tag) => [" ", h("span.tag", tag)])], "28%"],
      ["State", "plain", stateBadge, "6rem"],
      ["Hub", "fact", (leaf) => nameLink(leaf.hub)],
      ["Services", "fact", (leaf) => linkList(Object.entries(leaf.services).map((one) => one.join(" ").trim()), String, 3)],
      ["Attached for", "number", (leaf) => duration(1000 * leaf.attached_seconds)],
      ["Round trip", "number", (leaf) => (leaf.round_trip_us === null ? "–" : latency(leaf.round_trip_us))],
    ],
  }),
  total > rows.length && note("Press / to search all leaves by name, tag, service or version."),
];

const leavesSection = (result) =>
  section({ id: "leaves", title: "Leaves", aside: result.data && count(result.data.total) },
    staleWarning(result, "the hubs"), whenLoaded(result, leafTable));

// Renders nothing unless the cluster has a hub.
export const fleetSections = () => hubs().length > 0 && [
  section({ id: "hubs", title: "Hubs" }, table({
    id: "hubs", rows: hubs(), key: (hub) => hub.id,
    columns: [
      ["Hub", "lead", nodeLink, "28%"],
      ["State", "plain", stateBadge],
      ["Leaves", "number", (hub) => h("span", { class: hub.capacity && hub.leaves >= 0.9 * hub.capacity ? "warn" : null }, countOrUnknown(hub.leaves))],
      ["Capacity", "number", (hub) => countOrUnknown(hub.capacity)],
    ],
  })),
  leavesSection(pollLeaves({})),
];

export const hubLeaves = (node) => hubs().some((hub) => hub.id === node.id) && leavesSection(pollLeaves({ hub: node.name }));

// One section, or none if it is certain that no leaf matches.
export const matchingLeaves = (search) => {
  if (!hubs().length) return [];
  const result = pollLeaves({ search });
  return result.data?.total === 0 && !result.data.missing_hubs.length ? [] : [leavesSection(result)];
};
