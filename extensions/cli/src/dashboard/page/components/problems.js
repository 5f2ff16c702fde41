// Shows the verdict, and each cause with its remedy and its consequences.

import { pollSummary, live } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { exactClock, plural } from "../lib/format.js";
import { linkList, mentions, nameLink, sentence } from "./links.js";
import { badge, note, shorten } from "./parts.js";

const MAX_PROBLEMS = 6;
const MAX_FINDINGS = 3;

export const problemCount = (findings) => findings.filter((one) => one.is_problem).length;

// Only the complete list is `nested`, because a part of it may lack the causes.
const list = (findings, nested) => {
  const limit = Math.max(MAX_FINDINGS, Math.min(MAX_PROBLEMS, findings.findLastIndex((one) => one.is_problem) + 1));
  const isNested = (one) => nested && one.is_consequence;
  const [shown, button] = shorten("findings", findings, limit);
  // The key omits numbers, because they change between responses.
  const items = shown.map((one) =>
    h("li", { key: `${one.check} ${one.text.replace(/\d+/g, "")}`, class: `${one.is_problem ? "problem" : "notice"}${isNested(one) ? " consequence" : ""}` },
      badge(one.is_problem ? "bad" : "quiet", one.check),
      h("div", h("p.what", sentence(one.text)), !isNested(one) && one.remedy && h("p.remedy", sentence(one.remedy)))));
  return [items.length > 0 && h("ul.findings", items), button];
};

export const findingList = (findings) => list(findings, false);

const box = (tone, title, aside, ...content) =>
  h("section", { id: "problems", class: `is-${tone}`, "aria-labelledby": "problems-title" },
    h("div.title", h("h2", { id: "problems-title" }, title), aside && h("p.dim", aside)), content);

const TONES = { healthy: "good", degraded: "warn", unhealthy: "bad" };

export const problemsSection = () => {
  const { data, at, error, isStale } = pollSummary();
  if (!data) return box("unknown", "Problems", error ? `unavailable: ${error}` : "loading …");
  const isOld = isStale || live.isLost;
  const silent = data.silent.length > 0 &&
    note("The calls and incidents of ", linkList(data.silent, nameLink, 5), " are missing from this page: no response.");
  const { health, headline } = data.verdict;
  const [title, ...details] = headline.split("; ");
  const aside = [...details, isOld && `at ${exactClock(at)}`].filter(Boolean).join(" · ");
  const tone = isOld && health === "healthy" ? "unknown" : TONES[health];
  return box(tone, title[0].toUpperCase() + title.slice(1), aside, list(data.findings, true), silent);
};

// The findings that name a node or a service, if there are any.
export const problemsAbout = (name) => {
  const findings = pollSummary().data?.findings.filter((one) => mentions(one.text, name)) ?? [];
  if (!findings.length) return null;
  const problems = problemCount(findings);
  const notices = findings.length > problems && plural(findings.length - problems, "notice");
  return problems ? box("bad", plural(problems, "problem"), notices, findingList(findings)) : box("unknown", notices, null, findingList(findings));
};
