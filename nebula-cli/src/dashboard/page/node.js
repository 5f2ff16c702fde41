// The page of one node.

import { historySection } from "./charts.js";
import { ask, askSummary, goneAt, isGone, live } from "./data.js";
import { h } from "./dom.js";
import { bytes, count, duration, latency, percent } from "./format.js";
import { linkList, nameLink, nodeLink, serviceLink } from "./links.js";
import { addressOf, stateBadge, successor } from "./nodes.js";
import { answerWarning, answered, facts, heading, loading, note, pair, section, when } from "./parts.js";
import { problemsAbout } from "./problems.js";
import { agedTo, failureTable, incidentTable, instanceTable, methodTable, objectTable, voterTable } from "./tables.js";

// An id may be in the list twice, if its node has come back.
export const findNode = (id) => {
  const rows = live.nodes?.filter((node) => node.id === id) ?? [];
  return rows.find((node) => !isGone(node)) ?? rows[0];
};

const about = (node, report) => {
  const again = successor(node);
  const figures = node.version === undefined ? [] : [
    ["Up for", duration(1000 * node.uptime_seconds)],
    ["Release", node.version],
    ["Memory", `${percent(node.memory_permille)}, process ${bytes(node.process_memory || null)}`],
    ["Calls", `${count(node.running)} running, ${count(node.queued)} queued`],
    ["p50", latency(node.p50_us)],
  ];
  return h("section", { id: "about", "aria-label": "About the node" }, facts(
    isGone(node) && [node.state === "lost" ? "Lost" : "Left", when(goneAt(node))],
    again && ["Runs again as", nodeLink(again)],
    ["Machine", node.machine ?? "not known"],
    ["Address", addressOf(node) ?? "not known"],
    report?.through && ["Answers through", nameLink(report.through)],
    ["Roles", node.roles.join(", ")],
    ["Tags", node.tags.join(", ")],
    ...figures,
    !report && node.services.length > 0 && [isGone(node) ? "Last services" : "Services", linkList(node.services, serviceLink), "wide"],
    ["Id", h("code", node.id), "wide"],
  ));
};

const voterSection = (node) => {
  const rows = askSummary().data?.voters.filter((voter) => voter.name === node.name) ?? [];
  return rows.length > 0 && section({ id: "voters", title: "As a voter" }, voterTable(rows));
};

// The incidents of its own report, and the others of the summary that name it.
const incidentsSection = (node, answer) => {
  const summary = askSummary();
  const at = summary.at || answer?.at;
  const own = agedTo(answer?.data?.incidents ?? [], answer?.at, at);
  const isOwn = (one) => own.some(({ kind, subject }) => kind === one.kind && subject === one.subject);
  const isAbout = (one) => one.subject === node.name || one.nodes.includes(node.name);
  const others = summary.data?.incidents.filter((one) => isAbout(one) && !isOwn(one)) ?? [];
  const rows = [...own, ...others].sort((a, b) => a.last_ms - b.last_ms);
  const show = () => incidentTable(rows, at);
  return section({ id: "incidents", title: "What happened" }, rows.length ? show() : answered(summary, show));
};

const refusals = (reasons) => {
  const parts = Object.entries(reasons).map(([reason, number]) => `${count(number)} ${reason.replaceAll("_", " ")}`);
  return parts.length > 0 && note(`Calls that it has refused since its start: ${parts.join(", ")}.`);
};

export const nodePage = (id) => {
  const node = findNode(id);
  if (!node) {
    const unknown = note("The dashboard knows no node with this id. A node may get a new one when it starts again.");
    return [heading("Node", id.slice(0, 10)), h("section", live.nodes ? unknown : loading())];
  }
  const top = [heading("Node", node.name, stateBadge(node)), problemsAbout(node.name)];
  if (isGone(node)) return [top, about(node), voterSection(node), incidentsSection(node)];
  const answer = ask(`api/node/${encodeURIComponent(id)}`);
  const part = (name, title, show) => section({ id: name, title }, answered(answer, show));
  const isMute = answer.error && !answer.data;
  return [
    top,
    about(node, answer.data),
    answerWarning(answer, node.name),
    !isMute && historySection(node),
    incidentsSection(node, answer),
    !isMute && [
      pair(
        part("instances", "Services", ({ services }) => instanceTable(services, "it serves nothing")),
        part("methods", "Methods", (report) => [methodTable(report.methods), refusals(report.refused_calls)]),
      ),
      answer.data?.objects?.length > 0 && part("objects", "Busiest objects", ({ objects }) => objectTable(objects)),
      part("failures", "Its calls that failed", ({ failures }) => failureTable(failures, answer.at)),
    ],
    voterSection(node),
  ];
};
