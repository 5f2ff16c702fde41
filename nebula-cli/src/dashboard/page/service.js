// The page of one service.

import { ask, askSummary, isGone, live } from "./data.js";
import { h } from "./dom.js";
import { duration, latency, plural, rate } from "./format.js";
import { allServices, sentence } from "./links.js";
import { byAttention, nodeTable, successor } from "./nodes.js";
import { alarming, answerWarning, answered, facts, heading, section, table } from "./parts.js";
import { problemsAbout } from "./problems.js";
import { agedTo, failureTable, incidentTable, instanceTable, methodColumns, objectTable, serviceBadge } from "./tables.js";

const about = (rows, description) => {
  const [first] = rows;
  const nodes = rows.flatMap((row) => row.nodes).length;
  const versions = rows.length > 1
    ? rows.map((row) => `${row.version || "none"} on ${plural(row.nodes.length, "node")}`).join(", ")
    : first.version;
  return h("section", { id: "about", "aria-label": "About the service" },
    description?.docs && h("p.docs", sentence(description.docs)),
    facts(
      ["Nodes", nodes === 1 ? "one node only" : `${nodes || "none"}`],
      [rows.length > 1 ? "Versions" : "Version", versions],
      ["Calls per second", rate(first.calls_per_second)],
      ["Failed per second", alarming(first.failed_per_second, rate)],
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
  const figuresOf = ({ name }) => report.methods.find((one) => one.method === name);
  const isFailing = (method) => Number(figuresOf(method)?.failed > 0);
  return table({
    id: "methods", most: 12, key: ({ name }) => name, empty: "no methods are known",
    rows: [...described, ...[...names].map((name) => ({ name }))].sort((a, b) => isFailing(b) - isFailing(a)),
    columns: [["Method", "text", signature], ...methodColumns(figuresOf)],
  });
};

// Its own incidents, and how its absent nodes went.
const incidents = (answer, absent) => {
  const summary = askSummary();
  const own = answer.data.incidents;
  const isEnd = ({ kind, subject }) =>
    absent.some((node) => node.name === subject && node.state === kind) && !own.some((one) => one.kind === kind && one.subject === subject);
  const ends = agedTo(summary.data?.incidents.filter(isEnd) ?? [], summary.at, answer.at);
  return incidentTable([...own, ...ends].sort((a, b) => a.last_ms - b.last_ms), answer.at);
};

export const servicePage = (name) => {
  const answer = ask(`api/service/${encodeURIComponent(name)}`);
  const rows = allServices()?.filter((row) => row.service === name) ?? [];
  const isAbsent = (node) => (isGone(node) ? !successor(node) : node.state === "silent");
  const absent = live.nodes?.filter((node) => isAbsent(node) && node.services.includes(name)) ?? [];
  const noInstance = rows.some((row) => row.nodes.length) ? "none of its nodes answers" : "no node serves it";
  const part = (id, title, show) => section({ id, title }, answered(answer, show));
  return [
    heading("Service", name, rows.length > 0 && serviceBadge(rows[0]), rows[0]?.problem && h("span", sentence(rows[0].problem))),
    problemsAbout(name),
    rows.length > 0 && about(rows, answer.data?.description),
    answerWarning(answer, "the service"),
    part("instances", "Nodes", ({ instances }) => instanceTable(instances, noInstance)),
    absent.length > 0 && section({ id: "nodes", title: "Nodes that served it" }, nodeTable(byAttention(absent), { most: 4 })),
    part("incidents", "What happened", () => incidents(answer, absent)),
    part("failures", "Failed calls", ({ failures }) => failureTable(failures, answer.at)),
    part("methods", "Methods", (report) => methods(rows, report)),
    answer.data?.description?.keyed && part("objects", "Busiest objects", ({ objects }) => objectTable(objects)),
  ];
};
