// The search page, which lists everything that matches all search terms.

import { pollSummary, live } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { matchingLeaves } from "../components/fleet.js";
import { count } from "../lib/format.js";
import { allServices } from "../components/links.js";
import { byAttention, labelsOf, nodeTable } from "../components/nodes.js";
import { section } from "../components/parts.js";
import { findingList } from "../components/problems.js";
import { eventTable, failureTable, incidentTable, lockTable, methodTable, serviceTable, voterTable } from "../components/tables.js";
import { tracePage } from "./trace.js";
import { workTable } from "./work.js";

// The busiest methods with their metrics, then all other methods.
const allMethods = (busiest, services) => {
  const rest = services.flatMap(({ service, methods }) => methods.map((method) => ({ service, method })));
  const methods = new Map();
  for (const one of [...busiest, ...rest]) {
    const name = `${one.service}.${one.method}`;
    if (!methods.has(name)) methods.set(name, one);
  }
  return [...methods.values()];
};

export const searchPage = (text) => {
  if (/^[0-9a-f]{32}$/i.test(text.trim())) return tracePage(text.trim());
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const { data, at, error } = pollSummary();
  const services = allServices() ?? [];
  const locks = Array.isArray(data?.locks) ? data.locks : [];
  // Short words would be found in every id.
  const id = (node) => (words.some((word) => word.length >= 6 && node.id.startsWith(word)) ? node.id : "");
  const exactFirst = (rows) => {
    const isExact = (node) => Number(node.name.toLowerCase() === words.join(" "));
    return byAttention(rows).sort((a, b) => isExact(b) - isExact(a));
  };
  const kinds = [
    ["nodes", "Nodes", live.nodes, (one) => [one.name, one.state, one.tags, labelsOf(one), one.roles, one.address, one.machine, id(one)], (rows) => nodeTable(exactFirst(rows))],
    ["services", "Services", services, (one) => [one.service, one.version, one.state], serviceTable],
    ["methods", "Methods", allMethods(data?.methods ?? [], services), (one) => [`${one.service}.${one.method}`], methodTable],
    ["work", "Work", data?.work, (one) => [one.name, one.kind, one.state], workTable],
    ["findings", "Problems and notices", data?.findings, (one) => [one.check, one.text], findingList],
    ["failures", "Failed calls", data?.failures, (one) => [one.method, one.cause, one.error, one.nodes], (rows) => failureTable(rows, at)],
    ["incidents", "Incidents", data?.incidents, (one) => [one.kind.replaceAll("_", " "), one.subject, one.text, one.nodes], (rows) => incidentTable(rows, at)],
    ["voters", "Voters", data?.voters, (one) => [one.name, one.state, one.problem], voterTable],
    ["locks", "Locks", locks, (one) => [one.lock, one.node], lockTable],
    ["events", "Events", data?.events, (one) => [one.name], eventTable],
  ];
  const sections = kinds.flatMap(([name, title, all, textsOf, show]) => {
    const rows = (all ?? []).filter((one) => {
      const texts = textsOf(one).flat().join(" ").toLowerCase();
      return words.every((word) => texts.includes(word));
    });
    return rows.length ? [section({ id: name, title, aside: count(rows.length) }, show(rows))] : [];
  });
  sections.push(...matchingLeaves(words.join(" ")));
  const missing = data && live.nodes ? null : error ? "incomplete results: no response" : "loading …";
  const title = `${sections.length || missing ? "Search for" : "No results for"} “${text.trim()}”`;
  return [h("div.heading", h("div.title", h("h1", title), h("p.dim", missing ?? "Press Escape to close the search"))), sections];
};
