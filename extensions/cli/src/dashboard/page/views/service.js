// The page of one service.

import { poll, pollSummary, isGone, live } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { duration, latency, plural, rate } from "../lib/format.js";
import { graphSection } from "../components/graph.js";
import { allServices, sentence } from "../components/links.js";
import { byAttention, nodeTable, successor } from "../components/nodes.js";
import { failureCount, staleWarning, whenLoaded, facts, heading, section, table } from "../components/parts.js";
import { problemsAbout } from "../components/problems.js";
import { rebaseAges, failureTable, incidentTable, instanceTable, methodColumns, actorTable, quorumText, serviceBadge } from "../components/tables.js";
import { workSection } from "./work.js";

const about = (rows, description) => {
  const [first] = rows;
  const nodes = rows.flatMap((row) => row.nodes).length;
  const versions = rows.length > 1
    ? rows.map((row) => `${row.version || "none"} on ${plural(row.nodes.length, "node")}`).join(", ")
    : first.version;
  return h("section", { id: "about", "aria-label": "About the service" },
    description?.docs && h("p.docs", sentence(description.docs)),
    facts(
      ["Nodes", nodes === 1 ? "single node" : `${nodes || "none"}`],
      [rows.length > 1 ? "Versions" : "Version", versions],
      ...(first.quorum ? [["Quorum", quorumText(first.quorum)]] : []),
      ["Calls per second", rate(first.calls_per_second)],
      ["Failed per second", failureCount(first.failed_per_second, rate)],
    ));
};

const signature = (method) => {
  if (!method.arguments) return h("code", h("strong", method.name));
  const parameters = method.arguments.map(({ name, ty }) => `${name}: ${ty}`).join(", ");
  const returns = method.returns && method.returns !== "()" && ` -> ${method.returns}`;
  const ms = 1000 * method.timeout.secs + method.timeout.nanos / 1e6;
  const traits = [
    `timeout ${ms >= 120_000 ? duration(ms) : latency(1000 * ms)}`,
    method.idempotent && "idempotent",
    method.takes_stream && "takes a stream",
    method.returns_stream && "returns a stream",
    method.error && `fails with ${method.error}`,
  ];
  return [
    h("p", h("code", h("strong", method.name), `(${parameters})`, returns)),
    method.docs && h("p.docs.small", sentence(method.docs)),
    h("p.dim.small", traits.filter(Boolean).join(" · ")),
  ];
};

// The description is that of one version. Methods of other versions have only a name.
const methods = (rows, report) => {
  const described = report.description?.methods ?? [];
  const names = new Set([...rows.flatMap((row) => row.methods), ...report.methods.map((one) => one.method)]);
  described.forEach(({ name }) => names.delete(name));
  const metricsOf = ({ name }) => report.methods.find((one) => one.method === name);
  const isFailing = (method) => Number(metricsOf(method)?.failed > 0);
  return table({
    id: "methods", limit: 12, key: ({ name }) => name, empty: "no known methods",
    rows: [...described, ...[...names].map((name) => ({ name }))].sort((a, b) => isFailing(b) - isFailing(a)),
    columns: [["Method", "text", signature], ...methodColumns(metricsOf)],
  });
};

// The service's incidents, plus the departures of its former providers.
const incidents = (result, absent) => {
  const summary = pollSummary();
  const reported = result.data.incidents;
  const isDeparture = ({ kind, subject }) =>
    absent.some((node) => node.name === subject && node.state === kind) && !reported.some((one) => one.kind === kind && one.subject === subject);
  const departures = rebaseAges(summary.data?.incidents.filter(isDeparture) ?? [], summary.at, result.at);
  return incidentTable([...reported, ...departures].sort((a, b) => a.last_ms - b.last_ms), result.at);
};

export const servicePage = (name) => {
  const result = poll(`api/service/${encodeURIComponent(name)}`);
  const rows = allServices()?.filter((row) => row.service === name) ?? [];
  const isAbsent = (node) => (isGone(node) ? !successor(node) : node.state === "silent");
  const absent = live.nodes?.filter((node) => isAbsent(node) && node.services.includes(name)) ?? [];
  const noInstance = rows.some((row) => row.nodes.length) ? "none of its nodes responds" : "no node serves it";
  const part = (id, title, show) => section({ id, title }, whenLoaded(result, show));
  return [
    heading("Service", name, rows.length > 0 && serviceBadge(rows[0]), rows[0]?.problem && h("span", sentence(rows[0].problem))),
    problemsAbout(name),
    rows.length > 0 && about(rows, result.data?.description),
    staleWarning(result, "the service"),
    part("instances", "Nodes", ({ instances }) => instanceTable(instances, noInstance)),
    absent.length > 0 && section({ id: "nodes", title: "Former providers" }, nodeTable(byAttention(absent), { limit: 4 })),
    workSection(name),
    graphSection(name),
    part("incidents", "Incidents", () => incidents(result, absent)),
    part("failures", "Failed calls", ({ failures }) => failureTable(failures, result.at)),
    part("methods", "Methods", (report) => methods(rows, report)),
    result.data?.description?.keyed && part("objects", "Busiest actors", ({ objects }) => actorTable(objects)),
  ];
};
