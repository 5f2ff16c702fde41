// The success rate, the table of all work, and the page of one name with its examples.

import { poll, pollSummary } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { count, duration, latency, rate } from "../lib/format.js";
import { nameLink, serviceLink, serviceOf, workLink } from "../components/links.js";
import { ago, badge, heading, note, section, staleWarning, table, whenLoaded } from "../components/parts.js";
import { problemsAbout } from "../components/problems.js";
import { address } from "../lib/route.js";
import { outcomeBadge } from "./trace.js";

const GROUPS = [["requests", "HTTP requests"], ["calls", "Calls"], ["jobs", "Jobs"], ["events", "Events"]];
const STATE_TONES = { ok: "good", stopped: "bad", failing: "bad", stuck: "bad" };
// Each request for samples is in the audit log of every node.
const POLL_INTERVAL = 15_000;

// Rounded down, so that 100 % means no failure.
const success = ({ per_second, failed_per_second, unhealthy }) => {
  if (!per_second) return h("span.dim", "–");
  const share = Math.max(0, 1 - failed_per_second / per_second);
  const tone = share < 0.95 ? "bad" : share < 0.99 || unhealthy > 0 ? "warn" : "good";
  return h("span", { class: tone }, `${Math.floor(1000 * share) / 10} %`);
};

const headline = (title, totals) =>
  h("div", { key: title }, h("dt", title), h("dd.figure", success(totals)),
    h("dd.dim.small", `${rate(totals.per_second)}/s`, totals.unhealthy > 0 && [" · ", h("span.warn", `${count(totals.unhealthy)} unhealthy`)]));

export const successSection = () =>
  h("section", { id: "success", "aria-label": "Success rate" }, whenLoaded(pollSummary(), ({ work_totals }) => {
    const sum = (key) => Object.values(work_totals).reduce((all, one) => all + one[key], 0);
    return h("dl.facts",
      headline("Success rate, last 30 s", { per_second: sum("per_second"), failed_per_second: sum("failed_per_second"), unhealthy: sum("unhealthy") }),
      GROUPS.map(([key, title]) => work_totals[key] && headline(title, work_totals[key])));
  }));

const causes = (row) => Object.entries(row.causes).map(([cause, number]) => `${count(number)} × ${cause.replaceAll("_", " ")}`).join(", ");
const dimZero = (number) => h("span", { class: number > 0 ? null : "dim" }, count(number));

// With `isByNode`, all rows have the same name.
export const workTable = (rows, isByNode = false) => table({
  id: "work", rows, empty: "no work in the last ten minutes", key: (row) => `${row.kind} ${isByNode ? row.nodes[0] : row.name}`,
  columns: [
    [isByNode ? "Node" : "Name", "text", (row) => [
      isByNode ? nameLink(row.nodes[0]) : workLink(row.name), " ", h("span.tag", row.kind), " ", h("span.dim.small", causes(row)),
    ]],
    ["State", "plain", (row) => badge(STATE_TONES[row.state] ?? "warn", row.state), "5.5rem"],
    ["Success", "number", success, "5.2rem"],
    ["Per second", "number", (row) => h("span", { title: `usually ${rate(row.baseline_per_second)}` }, rate(row.per_second))],
    ["p50", "number", (row) => latency(row.p50_us), "5.2rem"],
    ["Usual p50", "number", (row) => h("span.dim", latency(row.baseline_p50_us)), "5.5rem"],
    ["p99", "number", (row) => latency(row.p99_us), "5.2rem"],
    ["Running", "number", (row) => dimZero(row.running), "4.8rem"],
    ["Backlog", "number", (row) => dimZero(row.backlog), "4.8rem"],
    ["Oldest", "number", (row) => (row.oldest_ms >= 1000 ? duration(row.oldest_ms) : h("span.dim", "–")), "4rem"],
  ],
});

// All work, or that of the methods of `service`.
export const workSection = (service) =>
  section({ id: "work", title: "Work" }, whenLoaded(pollSummary(), ({ work }) =>
    workTable(work.filter((row) => service === undefined || serviceOf(row.name) === service))));

const exampleTable = (rows, at) => table({
  id: "examples", rows, limit: 12, empty: "no slow or failed units", key: (one) => `${one.trace_id} ${one.kind} ${one.duration_us}`,
  columns: [
    ["Trace", "lead", (one) => h("a", { href: address("trace", one.trace_id) }, h("code", `…${one.trace_id.slice(-8)}`)), "7rem"],
    ["Began", "plain", (one) => ago(at - one.age_ms), "7rem"],
    ["Result", "text", (one) => [h("span.tag", one.kind), " ", outcomeBadge(one), " ", one.error]],
    rows.some((one) => one.key) && ["Key or job", "fact", (one) => one.key, "13%"],
    ["Node", "fact", (one) => nameLink(one.node), "11%"],
    ["Queued", "number", (one) => latency(one.queued_us)],
    ["Took", "number", (one) => latency(one.duration_us)],
  ],
});

export const workPage = (name) => {
  const result = poll(`api/work/${encodeURIComponent(name)}`, POLL_INTERVAL);
  const service = serviceOf(name);
  return [
    heading("work", name, service !== undefined && serviceLink(service, `service ${service}`)),
    problemsAbout(name),
    staleWarning(result, "the nodes"),
    section({ id: "examples", title: "Examples", aside: "a sample of the slow and failed units" },
      whenLoaded(result, ({ samples, missing }) => [exampleTable(samples, result.at), missing && note(missing)])),
    section({ id: "work", title: "Nodes" }, whenLoaded(result, ({ work }) => workTable(work, true))),
  ];
};
