// The waterfall of one trace.

import { poll } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { latency } from "../lib/format.js";
import { nameLink, sentence, workLink } from "../components/links.js";
import { badge, heading, note, section, staleWarning, table, whenLoaded } from "../components/parts.js";

const POLL_INTERVAL = 15_000;
const MAX_INDENT = 8;
const TONES = { ok: "good", error: "warn", running: "warn" };

const tone = (unit) => (unit.has_failed ? "bad" : TONES[unit.outcome] ?? "quiet");
export const outcomeBadge = (unit) => badge(tone(unit), unit.outcome.replaceAll("_", " "));

const waterfall = (units) => {
  const total = units.reduce((end, one) => Math.max(end, one.offset_us + one.queued_us + one.duration_us), 1);
  const share = (us) => `${(100 * us) / total}%`;
  return table({
    id: "waterfall", rows: units, limit: 100, key: (one) => `${one.name} ${one.offset_us}`, empty: "No node holds this trace.",
    columns: [
      ["Work", "text", (one) => h("div", { style: { "padding-left": `${Math.min(one.depth, MAX_INDENT)}rem` } },
        h("p", workLink(one.name), " ", h("span.tag", one.kind), " ", one.key && h("code", one.key), " ", one.outcome !== "ok" && outcomeBadge(one)),
        one.error && h("p.small", one.error))],
      ["Node", "fact", (one) => nameLink(one.node), "10%"],
      [`Timeline of ${latency(total)}`, "text", (one) => h("div.timeline", { class: tone(one), title: `starts after ${one.offset_us} µs` },
        h("span.queued", { style: { "margin-left": share(one.offset_us), width: share(one.queued_us) } }),
        h("span.ran", { style: { width: share(one.duration_us) } })), "32%"],
      ["Queued", "number", (one) => latency(one.queued_us), "5.5rem"],
      ["Took", "number", (one) => latency(one.duration_us), "5rem"],
    ],
  });
};

export const tracePage = (id) => {
  const result = poll(`api/trace/${encodeURIComponent(id)}`, POLL_INTERVAL);
  return [
    heading("trace", id),
    staleWarning(result, "the nodes"),
    section({ id: "waterfall", title: "Waterfall" }, whenLoaded(result, ({ units, missing, is_recorded, is_truncated }) => [
      waterfall(units),
      missing && note(missing),
      is_truncated && note("A node holds more of this trace than it returns."),
      !is_recorded && note(sentence("Nodes keep only slow, failed and running work. To record all of a request, use `nebula call --trace` or the HTTP header `nebula-trace: record`.")),
    ])),
  ];
};
