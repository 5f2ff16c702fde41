// The page of one node.

import { historySection } from "../components/charts.js";
import { poll, pollSummary, goneAt, isGone, live } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { hubLeaves } from "../components/fleet.js";
import { bytes, count, duration, latency, percent, rate } from "../lib/format.js";
import { linkList, nameLink, nodeLink, serviceLink } from "../components/links.js";
import { addressOf, stateBadge, successor, labelsOf } from "../components/nodes.js";
import { errorCount, failureCount, staleWarning, whenLoaded, facts, heading, loading, note, section, when } from "../components/parts.js";
import { problemsAbout } from "../components/problems.js";
import { rebaseAges, failureTable, incidentTable, instanceTable, methodTable, actorTable, voterTable } from "../components/tables.js";

// An id may be listed twice if its node has rejoined.
export const findNode = (id) => {
  const rows = live.nodes?.filter((node) => node.id === id) ?? [];
  return rows.find((node) => !isGone(node)) ?? rows[0];
};

const about = (node, report) => {
  const restarted = successor(node);
  const metrics = node.version === undefined ? [] : [
    ["Uptime", duration(1000 * node.uptime_seconds)],
    ["Version", node.version],
    ["Memory", `${percent(node.memory_permille)}, process ${bytes(node.process_memory || null)}`],
    ["Calls", `${count(node.running)} running, ${count(node.queued)} queued`],
    ["Failed per second", failureCount(node.failed_per_second, rate)],
    ["Errors per second", errorCount(node.errors_per_second)],
    ["p50", latency(node.p50_us)],
  ];
  return h("section", { id: "about", "aria-label": "About the node" }, facts(
    isGone(node) && [node.state === "lost" ? "Lost" : "Left", when(goneAt(node))],
    restarted && ["Restarted as", nodeLink(restarted)],
    ["Machine", node.machine ?? "unknown"],
    ["Address", addressOf(node) ?? "unknown"],
    report?.through && ["Reached through", nameLink(report.through)],
    ["Roles", node.roles.join(", ")],
    ["Tags", node.tags.join(", ")],
    node.labels && ["Labels", labelsOf(node).map((label) => [h("span.tag", label), " "]), "wide"],
    ...metrics,
    ...Object.entries(node.gauges ?? {}).map(([name, value]) => [name, String(value)]),
    node.gauges_age_ms !== undefined && ["Age of gauges", duration(node.gauges_age_ms)],
    !report && node.services.length > 0 && [isGone(node) ? "Last services" : "Services", linkList(node.services, serviceLink), "wide"],
    ["Id", h("code", node.id), "wide"],
  ));
};

const voterSection = (node) => {
  const rows = pollSummary().data?.voters.filter((voter) => voter.name === node.name) ?? [];
  return rows.length > 0 && section({ id: "voters", title: "Raft voter" }, voterTable(rows));
};

// The incidents in the node's report, plus those in the summary that name the node.
const incidentsSection = (node, result) => {
  const summary = pollSummary();
  const at = summary.at || result?.at;
  const reported = rebaseAges(result?.data?.incidents ?? [], result?.at, at);
  const isReported = (one) => reported.some(({ kind, subject }) => kind === one.kind && subject === one.subject);
  const isAbout = (one) => one.subject === node.name || one.nodes.includes(node.name);
  const others = summary.data?.incidents.filter((one) => isAbout(one) && !isReported(one)) ?? [];
  const rows = [...reported, ...others].sort((a, b) => a.last_ms - b.last_ms);
  const show = () => incidentTable(rows, at);
  return section({ id: "incidents", title: "Incidents" }, rows.length ? show() : whenLoaded(summary, show));
};

const rejections = (reasons) => {
  const parts = Object.entries(reasons).map(([reason, number]) => `${count(number)} ${reason.replaceAll("_", " ")}`);
  return parts.length > 0 && note(`Calls rejected since startup: ${parts.join(", ")}.`);
};

export const nodePage = (id) => {
  const node = findNode(id);
  if (!node) {
    const unknown = note("Unknown node id. A node may get a new id when it restarts.");
    return [heading("Node", id.slice(0, 10)), h("section", live.nodes ? unknown : loading())];
  }
  const top = [heading("Node", node.name, stateBadge(node)), problemsAbout(node.name)];
  if (isGone(node)) return [top, about(node), voterSection(node), incidentsSection(node)];
  const result = poll(`api/node/${encodeURIComponent(id)}`);
  const part = (name, title, show) => section({ id: name, title }, whenLoaded(result, show));
  const isUnreachable = result.error && !result.data;
  return [
    top,
    about(node, result.data),
    staleWarning(result, node.name),
    hubLeaves(node),
    !isUnreachable && historySection(node),
    incidentsSection(node, result),
    !isUnreachable && [
      part("instances", "Services", ({ services }) => instanceTable(services, "no services")),
      part("methods", "Methods", (report) => [methodTable(report.methods), rejections(report.refused_calls)]),
      result.data?.objects?.length > 0 && part("objects", "Busiest actors", ({ objects }) => actorTable(objects)),
      part("failures", "Failed outgoing calls", ({ failures }) => failureTable(failures, result.at)),
    ],
    voterSection(node),
  ];
};
