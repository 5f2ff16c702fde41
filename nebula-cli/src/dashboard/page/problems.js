// Shows the findings of the checks, each with its remedy.

import { pollSummary, live } from "./data.js";
import { h } from "./dom.js";
import { exactClock, plural } from "./format.js";
import { linkList, mentions, nameLink, sentence } from "./links.js";
import { badge, note, shorten } from "./parts.js";

const MAX_PROBLEMS = 6;
const MAX_FINDINGS = 3;

export const problemCount = (findings) => findings.filter((one) => one.is_problem).length;

export const findingList = (findings) => {
  const limit = Math.max(MAX_FINDINGS, Math.min(MAX_PROBLEMS, problemCount(findings)));
  const [shown, button] = shorten("findings", findings, limit);
  // The key omits numbers, because they change between responses.
  const items = shown.map((one) =>
    h("li", { key: `${one.check} ${one.text.replace(/\d+/g, "")}`, class: one.is_problem ? "problem" : "notice" },
      badge(one.is_problem ? "bad" : "quiet", one.check),
      h("div", h("p.what", sentence(one.text)), one.remedy && h("p.remedy", sentence(one.remedy)))));
  return [items.length > 0 && h("ul.findings", items), button];
};

const box = (tone, title, aside, ...content) =>
  h("section", { id: "problems", class: `is-${tone}`, "aria-labelledby": "problems-title" },
    h("div.title", h("h2", { id: "problems-title" }, title), aside && h("p.dim", aside)), content);

const findingBox = (findings, isStale, aside, more) => {
  const problems = problemCount(findings);
  const notices = findings.length - problems;
  const isDegraded = pollSummary().data?.work.some((row) => row.state !== "ok");
  const title = problems ? plural(problems, "problem") : isDegraded ? "Some work is unhealthy" : isStale ? "No problems at the last update" : "No problems";
  const tone = problems ? "bad" : isDegraded ? "warn" : isStale ? "unknown" : "good";
  return box(tone, title, [notices > 0 && plural(notices, "notice"), aside].filter(Boolean).join(" · "), findingList(findings), more);
};

export const problemsSection = () => {
  const { data, at, error, isStale } = pollSummary();
  if (!data) return box("unknown", "Problems", error ? `unavailable: ${error}` : "loading …");
  const isOld = isStale || live.isLost;
  const silent = data.silent.length > 0 &&
    note("The calls and incidents of ", linkList(data.silent, nameLink, 5), " are missing from this page: no response.");
  return findingBox(data.findings, isOld, isOld && `at ${exactClock(at)}`, silent);
};

// The findings that name a node or a service, if there are any.
export const problemsAbout = (name) => {
  const findings = pollSummary().data?.findings.filter((one) => mentions(one.text, name)) ?? [];
  if (!findings.length) return null;
  return problemCount(findings) ? findingBox(findings) : box("unknown", plural(findings.length, "notice"), null, findingList(findings));
};
