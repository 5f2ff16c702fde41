// Tables shared by several pages. Tables that show ages take `at`, the time of their response.

import { isGone, nodesNamed, now } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration, latency, naturalOrder, plural, rate } from "../lib/format.js";
import { isService, linkList, methodLink, nameLink, sentence, serviceLink } from "./links.js";
import { addressOf } from "./nodes.js";
import { RECENT, ago, errorCount, failureCount, badge, clockOrDay, hint, table, when } from "./parts.js";
import { address, route } from "../lib/route.js";

const SERVICE_TONES = { ok: "good", failing: "bad", overloaded: "warn", "no node": "bad" };
const VOTER_TONES = { leads: "good", follows: "quiet", votes: "quiet", "no leader": "warn", "no vote": "warn" };
const INSTANCE_TONES = { running: "good", failed: "bad", "stands by": "quiet" };
// Incidents are dimmed later than failed calls, because they may explain ongoing failures.
const RECENT_INCIDENT = 3600_000;

// Returns nothing for a name that several live nodes share, because their locations may differ.
const nodeNamed = (name) => {
  const [first, second] = nodesNamed(name);
  return second && !isGone(second) ? undefined : first;
};

const locationColumns = (nameOf) => [
  ["Machine", "fact", (row) => nodeNamed(nameOf(row))?.machine, "13%"],
  ["Address", "fact", (row) => addressOf(nodeNamed(nameOf(row))), "18%"],
];

// Rebases the ages of incidents from the response time `from` to the time `to`.
export const rebaseAges = (rows, from, to) =>
  rows.map((one) => ({ ...one, first_ms: one.first_ms + to - from, last_ms: one.last_ms + to - from }));

export const incidentTable = (rows, at, empty = "no incidents") => table({
  id: "incidents", rows, empty, limit: 6,
  key: (one) => `${one.kind} ${one.subject}`,
  rowClass: (one) => (now() - at + one.last_ms > RECENT_INCIDENT ? "old" : null),
  columns: [
    ["When", "plain", (one) => when(at - one.last_ms), "10rem"],
    ["Kind", "plain", (one) => badge(one.is_warning ? (one.kind === "lost" ? "bad" : "warn") : "quiet", one.kind.replaceAll("_", " ")), "9rem"],
    ["Message", "text", (one) => [
      sentence(one.text),
      one.count > 1 && [" ", hint(`${count(one.count)} times since ${clockOrDay(at - one.first_ms)}`)],
    ]],
    rows.some((one) => one.nodes.length) && ["Reported by", "fact", (one) => linkList(one.nodes, nameLink, 2), "20%"],
  ],
});

export const failureTable = (rows, at) => {
  const isOld = (one) => now() - at + one.age_ms > RECENT;
  // Ongoing failures sort by count, because sorting by age would reorder them with each response.
  const current = rows.filter((one) => !isOld(one)).sort((a, b) => b.count - a.count);
  return table({
    id: "failures", rows: [...current, ...rows.filter(isOld)], limit: 6, empty: "no failed calls",
    key: (one) => `${one.method} ${one.cause}`,
    rowClass: (one) => (isOld(one) ? "old" : null),
    columns: [
      ["Last", "plain", (one) => (isOld(one) ? when(at - one.age_ms) : h("strong", ago(at - one.age_ms))), "10rem"],
      ["Cause", "plain", (one) => badge(isOld(one) ? "quiet" : "bad", one.cause), "9rem"],
      ["Method and last error", "text", (one) => [h("p", serviceLink(one.service, one.method)), h("p.small", sentence(one.error))]],
      ["Count", "number", (one) => count(one.count)],
      rows.some((one) => one.nodes.some(Boolean)) && ["Callers", "fact", (one) => linkList(one.nodes, nameLink, 2), "20%"],
    ],
  });
};

export const serviceBadge = (row) => row.state && badge(SERVICE_TONES[row.state] ?? "warn", row.state);

export const quorumText = ({ members, live, required, tolerance }) =>
  `${live} of ${members} live, ${required} required: ${tolerance < 0 ? "lost" : `${tolerance || "none"} may fail`}`;

export const serviceTable = (unsorted) => {
  const isHealthy = (row) => !row.state || row.state === "ok";
  const rows = [...unsorted.filter((row) => !isHealthy(row)), ...unsorted.filter(isHealthy).sort((a, b) => naturalOrder(a.service, b.service))];
  // The rates are those of all versions, so only the first row of a service has them.
  const first = (row) => rows.find((one) => one.service === row.service);
  const hasSingleProvider = (row) => row.nodes.length === 1 && !rows.some((one) => one !== row && one.service === row.service);
  return table({
    id: "services", rows, limit: 10, empty: "no services",
    key: (row) => `${row.service} ${row.version}`,
    columns: [
      ["Service", "lead", (row) => [serviceLink(row.service), row.version && [" ", h("span.dim.small", row.version)]], "30%"],
      ["State", "plain", serviceBadge, "7.5rem"],
      ["Nodes", "text", (row) => [
        row.problem && h("p", sentence(row.problem)),
        row.quorum && h("p.small", { class: row.quorum.tolerance > 0 ? "dim" : "warn" }, quorumText(row.quorum)),
        row.nodes.length > 0 && h("p", { class: row.problem ? "small" : null },
          linkList(row.nodes, nameLink, 3), hasSingleProvider(row) && [" ", hint("single node")]),
      ]],
      ["Calls/s", "number", (row) => first(row) === row && rate(row.calls_per_second)],
      ["Failed/s", "number", (row) => first(row) === row && failureCount(row.failed_per_second, rate)],
    ],
  });
};

// The metric columns of a method. `metricsOf` returns nothing for a method without calls.
export const methodColumns = (metricsOf) => {
  const column = (title, cell) => [title, "number", (row) => metricsOf(row) && cell(metricsOf(row))];
  return [
    column("Calls/s", (one) => rate(one.per_second)),
    column("Failed/s", (one) => [
      failureCount(one.failed_per_second, rate),
      one.refused > 0 && [" ", h("p.dim.small.refused", { title: `${count(one.refused)} of ${plural(one.failed, "failed call")} did not run` },
        one.refused === one.failed ? "rejected" : "some rejected")],
    ]),
    column("Errors/s", (one) => errorCount(one.errors_per_second)),
    column("p99", (one) => latency(one.p99_us)),
    column("Running", (one) => h("span", { class: one.running > 0 ? null : "dim" }, count(one.running))),
    column("Oldest", (one) => h("span", { title: "age of the oldest running call" },
      one.oldest_ms >= 60_000 ? duration(one.oldest_ms) : latency(1000 * one.oldest_ms))),
  ];
};

export const methodTable = (rows) => table({
  id: "methods", rows, empty: "no calls in the last minute",
  key: (one) => `${one.service}.${one.method}`,
  columns: [["Method", "text", methodLink], ...methodColumns((one) => one.per_second !== undefined && one)],
});

const ofLimit = (number, limit) => [
  h("span", { class: limit > 0 && number >= limit ? "bad" : null }, count(number)),
  limit !== null && h("span.dim", ` of ${count(limit)}`),
];

// A node page lists services, and a service page lists nodes.
export const instanceTable = (unsorted, empty) => {
  const isNodePage = route.kind === "node";
  const name = (one) => (isNodePage ? one.service : one.node);
  const isFull = (one) => one.queue > 0 && one.queued >= one.queue;
  const rank = (one) => (one.state === "failed" ? 0 : isFull(one) ? 1 : one.state === "running" || one.state === "stands by" ? 3 : 2);
  const rows = [...unsorted].sort((a, b) => rank(a) - rank(b) || naturalOrder(name(a), name(b)));
  return table({
    id: "instances", rows, empty, key: name,
    columns: [
      isNodePage ? ["Service", "lead", (one) => serviceLink(one.service)] : ["Node", "lead", (one) => nameLink(one.node), "19%"],
      ["State", "plain", (one) => [
        badge(INSTANCE_TONES[one.state] ?? "warn", one.state), " ",
        one.reason ? sentence(one.reason) : one.takes_calls === false && h("span.dim", "not accepting calls"),
      ]],
      ...(isNodePage ? [] : locationColumns(name)),
      rows.some((one) => one.objects) && ["Actors", "number", (one) => one.objects && ofLimit(...one.objects), "10rem"],
      ["Running", "number", (one) => ofLimit(one.running, one.max_concurrent), "7rem"],
      ["Queued", "number", (one) => ofLimit(one.queued, one.queue), "8rem"],
    ],
  });
};

// A node page shows each actor's service, and a service page shows each actor's node.
export const actorTable = (rows) => table({
  id: "objects", rows, limit: 10, empty: "no actors", key: (one) => `${one.service} ${one.node} ${one.key}`,
  columns: [
    ["Key", "text", (one) => one.key],
    route.kind === "node" ? ["Service", "fact", (one) => serviceLink(one.service), "20%"] : ["Node", "fact", (one) => nameLink(one.node), "20%"],
    ["Calls/s", "number", (one) => rate(one.per_second)],
    ["Running or queued", "number", (one) => count(one.load), "10rem"],
  ],
});

export const voterTable = (rows) => table({
  id: "voters", rows, key: (one) => one.name, empty: "The cluster has no voters. Locks and singletons require Raft voters.",
  columns: [
    ["Voter", "lead", (one) => nameLink(one.name), "13%"],
    ["State", "plain", (one) => [badge(VOTER_TONES[one.state] ?? "bad", one.state), one.problem && [" ", sentence(one.problem)]]],
    ...locationColumns((one) => one.name),
    ["Behind", "number", (one) => one.behind !== null && h("span", { title: "replication lag, in log entries" }, count(one.behind))],
    ["File", "number", (one) => one.file_bytes !== null && bytes(one.file_bytes)],
    ["Disk free", "number", (one) => one.free_bytes !== null && bytes(one.free_bytes)],
  ],
});

export const lockTable = (rows) => table({
  id: "locks", rows, key: (one) => one.lock, empty: "no locks are held",
  columns: [
    ["Lock or singleton", "text", (one) => (isService(one.lock) ? serviceLink(one.lock) : one.lock)],
    ["Held by", "fact", (one) => nameLink(one.node), "35%"],
    ["Waiting", "number", (one) => count(one.waiting)],
  ],
});

export const eventTable = (rows) => table({
  id: "events", rows, key: (one) => `${one.name} ${one.version}`, empty: "no events",
  columns: [
    ["Type", "text", (one) => [
      h("a", { href: address("event", one.name) }, one.name),
      rows.some((other) => other !== one && other.name === one.name) && [" ", h("span.dim.small", `version ${one.version}`)],
    ]],
    ["Published", "number", (one) => count(one.published), "7rem"],
    ["Publishers", "number", (one) => count(one.publishers)],
    ["Subscribers", "number", (one) => count(one.subscribers)],
  ],
});
