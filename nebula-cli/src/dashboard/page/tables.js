// The tables that several pages show. Those with ages take the time `at` of their answer.

import { isGone, nodesCalled, now } from "./data.js";
import { h } from "./dom.js";
import { bytes, count, latency, naturally, plural, rate } from "./format.js";
import { isService, linkList, methodLink, nameLink, sentence, serviceLink } from "./links.js";
import { addressOf } from "./nodes.js";
import { RECENT, ago, alarming, badge, clockOrDay, hint, table, when } from "./parts.js";
import { address, route } from "./route.js";

const SERVICE_TONES = { ok: "good", failing: "bad", overloaded: "warn", "no node": "bad" };
const VOTER_TONES = { leads: "good", follows: "quiet", votes: "quiet", "no leader": "warn", "no vote": "warn" };
const INSTANCE_TONES = { running: "good", failed: "bad", "stands by": "quiet" };
// An incident is drawn pale later than a failed call: it may be the cause of what goes on.
const RECENT_INCIDENT = 3600_000;

// Several nodes with the name may be anywhere.
const nodeCalled = (name) => {
  const [first, second] = nodesCalled(name);
  return second && !isGone(second) ? undefined : first;
};

const whereColumns = (nameOf) => [
  ["Machine", "fact", (row) => nodeCalled(nameOf(row))?.machine, "13%"],
  ["Address", "fact", (row) => addressOf(nodeCalled(nameOf(row))), "18%"],
];

// The incidents of an answer of the time `from`, with their ages at the time `to`.
export const agedTo = (rows, from, to) =>
  rows.map((one) => ({ ...one, first_ms: one.first_ms + to - from, last_ms: one.last_ms + to - from }));

export const incidentTable = (rows, at, empty = "nothing has happened") => table({
  id: "incidents", rows, empty, most: 6,
  key: (one) => `${one.kind} ${one.subject}`,
  rowClass: (one) => (now() - at + one.last_ms > RECENT_INCIDENT ? "old" : null),
  columns: [
    ["When", "plain", (one) => when(at - one.last_ms), "10rem"],
    ["Kind", "plain", (one) => badge(one.is_warning ? (one.kind === "lost" ? "bad" : "warn") : "quiet", one.kind.replaceAll("_", " ")), "9rem"],
    ["What", "text", (one) => [
      sentence(one.text),
      one.count > 1 && [" ", hint(`${count(one.count)} times since ${clockOrDay(at - one.first_ms)}`)],
    ]],
    rows.some((one) => one.nodes.length) && ["Reported by", "fact", (one) => linkList(one.nodes, nameLink, 2), "20%"],
  ],
});

export const failureTable = (rows, at) => {
  const isOld = (one) => now() - at + one.age_ms > RECENT;
  // Those that go on would change places with each answer.
  const current = rows.filter((one) => !isOld(one)).sort((a, b) => b.count - a.count);
  return table({
    id: "failures", rows: [...current, ...rows.filter(isOld)], most: 6, empty: "no failed calls",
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

export const serviceTable = (given) => {
  const isWell = (row) => !row.state || row.state === "ok";
  const rows = [...given.filter((row) => !isWell(row)), ...given.filter(isWell).sort((a, b) => naturally(a.service, b.service))];
  // The rates are those of all versions, so only the first row of a service has them.
  const first = (row) => rows.find((one) => one.service === row.service);
  const isAlone = (row) => row.nodes.length === 1 && !rows.some((one) => one !== row && one.service === row.service);
  return table({
    id: "services", rows, most: 10, empty: "no services",
    key: (row) => `${row.service} ${row.version}`,
    columns: [
      ["Service", "lead", (row) => [serviceLink(row.service), row.version && [" ", h("span.dim.small", row.version)]], "30%"],
      ["State", "plain", serviceBadge, "7.5rem"],
      ["Nodes", "text", (row) => [
        row.problem && h("p", sentence(row.problem)),
        row.nodes.length > 0 && h("p", { class: row.problem ? "small" : null },
          linkList(row.nodes, nameLink, 3), isAlone(row) && [" ", hint("one node only")]),
      ]],
      ["Calls/s", "number", (row) => first(row) === row && rate(row.calls_per_second)],
      ["Failed/s", "number", (row) => first(row) === row && alarming(row.failed_per_second, rate)],
    ],
  });
};

// The columns with the figures of a method. `figuresOf` gives nothing for one that is not called.
export const methodColumns = (figuresOf) => {
  const column = (title, cell) => [title, "number", (row) => figuresOf(row) && cell(figuresOf(row))];
  return [
    column("Calls/s", (one) => rate(one.per_second)),
    column("Failed/s", (one) => [
      alarming(one.failed_per_second, rate),
      one.refused > 0 && [" ", h("p.dim.small.refused", { title: `${count(one.refused)} of ${plural(one.failed, "failed call")} did not run` },
        one.refused === one.failed ? "refused" : "some refused")],
    ]),
    column("p99", (one) => latency(one.p99_us)),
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

// The page of a node lists services, and that of a service lists nodes.
export const instanceTable = (given, empty) => {
  const isOfNode = route.kind === "node";
  const name = (one) => (isOfNode ? one.service : one.node);
  const isFull = (one) => one.queue > 0 && one.queued >= one.queue;
  const rank = (one) => (one.state === "failed" ? 0 : isFull(one) ? 1 : one.state === "running" || one.state === "stands by" ? 3 : 2);
  const rows = [...given].sort((a, b) => rank(a) - rank(b) || naturally(name(a), name(b)));
  return table({
    id: "instances", rows, empty, key: name,
    columns: [
      isOfNode ? ["Service", "lead", (one) => serviceLink(one.service)] : ["Node", "lead", (one) => nameLink(one.node), "19%"],
      ["State", "plain", (one) => [
        badge(INSTANCE_TONES[one.state] ?? "warn", one.state), " ",
        one.reason ? sentence(one.reason) : one.takes_calls === false && h("span.dim", "takes no calls"),
      ]],
      ...(isOfNode ? [] : whereColumns(name)),
      rows.some((one) => one.objects) && ["Objects", "number", (one) => one.objects && ofLimit(...one.objects), "10rem"],
      ["Running", "number", (one) => ofLimit(one.running, one.max_concurrent), "7rem"],
      ["Queued", "number", (one) => ofLimit(one.queued, one.queue), "8rem"],
    ],
  });
};

// The page of a node names the service of each object, and that of a service its node.
export const objectTable = (rows) => table({
  id: "objects", rows, most: 10, empty: "no objects", key: (one) => `${one.service} ${one.node} ${one.key}`,
  columns: [
    ["Key", "text", (one) => one.key],
    route.kind === "node" ? ["Service", "fact", (one) => serviceLink(one.service), "20%"] : ["Node", "fact", (one) => nameLink(one.node), "20%"],
    ["Calls/s", "number", (one) => rate(one.per_second)],
    ["Running or waiting", "number", (one) => count(one.load), "10rem"],
  ],
});

export const voterTable = (rows) => table({
  id: "voters", rows, key: (one) => one.name, empty: "The cluster has no voters. Locks and singletons need them.",
  columns: [
    ["Voter", "lead", (one) => nameLink(one.name), "13%"],
    ["State", "plain", (one) => [badge(VOTER_TONES[one.state] ?? "bad", one.state), one.problem && [" ", sentence(one.problem)]]],
    ...whereColumns((one) => one.name),
    ["Behind", "number", (one) => one.behind !== null && h("span", { title: "entries of the log" }, count(one.behind))],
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
