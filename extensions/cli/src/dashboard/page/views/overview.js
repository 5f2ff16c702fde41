// The first page: what is wrong, since when, and where.

import { historySection } from "../components/charts.js";
import { pollSummary } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { fleetSections } from "../components/fleet.js";
import { count } from "../lib/format.js";
import { graphSection } from "../components/graph.js";
import { jobsSection } from "../components/jobs.js";
import { allServices, sentence } from "../components/links.js";
import { nodesSection } from "../components/nodes.js";
import { whenLoaded, choice, loading, pair, section } from "../components/parts.js";
import { problemsSection } from "../components/problems.js";
import { eventTable, failureTable, incidentTable, lockTable, methodTable, serviceTable, voterTable } from "../components/tables.js";
import { successSection, workSection } from "./work.js";

let onlyWarnings = false;

const incidentsSection = (summary) => {
  const controls = choice("Incident filter", [["all", false], ["warnings", true]], onlyWarnings, (only) => (onlyWarnings = only));
  return section({ id: "incidents", title: "Incidents", controls }, whenLoaded(summary, ({ incidents }) =>
    onlyWarnings ? incidentTable(incidents.filter((one) => one.is_warning), summary.at, "no warnings") : incidentTable(incidents, summary.at)));
};

const servicesSection = () => {
  const rows = allServices();
  const number = (some) => new Set(some.map((row) => row.service)).size;
  const unhealthy = number(rows?.filter((row) => row.state && row.state !== "ok") ?? []);
  const aside = rows?.length > 0 && `${count(number(rows))}${unhealthy ? ` · ${count(unhealthy)} unhealthy` : ""}`;
  return section({ id: "services", title: "Services", aside }, rows ? serviceTable(rows) : loading());
};

export const overview = () => {
  const summary = pollSummary();
  const part = (id, title, show) => section({ id, title }, whenLoaded(summary, show));
  return [
    successSection(),
    problemsSection(),
    workSection(),
    graphSection(),
    historySection(),
    incidentsSection(summary),
    nodesSection(),
    fleetSections(),
    servicesSection(),
    part("failures", "Failed calls", ({ failures }) => failureTable(failures, summary.at)),
    jobsSection(summary),
    part("voters", "Voters", ({ voters }) => voterTable(voters)),
    part("methods", "Busiest methods", ({ methods }) => methodTable(methods)),
    pair(
      part("locks", "Locks", ({ locks }) => (locks.error ? h("p.callout", sentence(locks.error)) : lockTable(locks))),
      part("events", "Events", ({ events }) => eventTable(events)),
    ),
  ];
};
