// Shows the background jobs of each queue: counts by state, and the failed jobs.

import { poll } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { count, duration } from "../lib/format.js";
import { linkList, nameLink, sentence } from "./links.js";
import { failureCount, whenLoaded, staleWarning, section, table, when } from "./parts.js";

const STATES = ["Due", "Running", "Scheduled", "Retrying", "Blocked", "Held"];

const countTable = ({ queue, counts }) => {
  const methods = new Map();
  for (const one of counts) methods.set(one.method, { ...methods.get(one.method), method: one.method, [one.state]: one });
  const jobs = (row, state) => row[state.toLowerCase()]?.jobs ?? 0;
  return table({
    id: `jobs ${queue}`, rows: [...methods.values()], key: (row) => row.method, empty: "no jobs",
    columns: [
      ["Method", "text", (row) => row.method],
      ...STATES.map((state) => [state, "number", (row) => count(jobs(row, state))]),
      ["Failed", "number", (row) => failureCount(jobs(row, "Failed"))],
      ["Longest wait", "number", (row) => (row.due ? duration(row.due.late_ms) : "–")],
    ],
  });
};

const failedTable = ({ queue, failed }) => failed.length > 0 && table({
  id: `failed jobs ${queue}`, rows: failed, key: (job) => job.id, limit: 4, label: `Show the oldest ${count(failed.length)}`,
  columns: [
    ["Failed job", "fact", (job) => `${job.id}`, "7rem"],
    ["Method and last error", "text", (job) => [h("p", job.method), h("p.small", job.error)]],
    ["Attempts", "number", (job) => count(job.attempts)],
    ["Added", "fact", (job) => when(job.added_ms), "12rem"],
  ],
});

const queuePart = (one) =>
  h("div", { key: one.queue },
    h("p", h("strong", one.queue), ", run by ", linkList(one.runners, nameLink, 5)),
    one.error ? h("p.callout", sentence(one.error)) : [countTable(one), failedTable(one)]);

// Renders nothing unless the cluster has a job runner.
export const jobsSection = (summary) => {
  if (!summary.data?.has_jobs) return null;
  const result = poll("api/jobs");
  return section({ id: "jobs", title: "Background jobs" },
    staleWarning(result, "the runners"), whenLoaded(result, (queues) => queues.map(queuePart)));
};
