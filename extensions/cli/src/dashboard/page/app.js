// Renders the header and the page for the current URL, every second and after each change.

import { clearHover } from "./components/charts.js";
import { pollSummary, abortUnused, keepLive, live, now } from "./lib/data.js";
import { h, onRedraw, patch, redraw, selectedRange } from "./lib/dom.js";
import { eventPage, follow } from "./views/event.js";
import { duration, exactClock, plural } from "./lib/format.js";
import { findNode, nodePage } from "./views/node.js";
import { overview } from "./views/overview.js";
import { problemCount } from "./components/problems.js";
import { address, goBack, route, setSearch, startRoutes } from "./lib/route.js";
import { searchPage } from "./views/search.js";
import { servicePage } from "./views/service.js";
import { tracePage } from "./views/trace.js";
import { workPage } from "./views/work.js";

// Fallback redraw interval, so that ages advance even without live updates.
const REDRAW_INTERVAL = 1200;
// Time for a previously hidden tab to fetch new data before it warns of stale data.
const STALE_GRACE_PERIOD = 2000;
const PAGES = { "": overview, node: nodePage, service: servicePage, event: eventPage, work: workPage, trace: tracePage };

const [status, warning, field, main] = ["status", "warning", "search", "page"].map((id) => document.getElementById(id));
let shownKey = null;
let tick = null;
let visibleSince = 0;

// A warning if the page may be showing stale data.
const staleReason = (summary) => {
  const since = live.at ? ` Last update: ${exactClock(live.at)}.` : "";
  if (live.isLost) return `The connection to the dashboard is lost; reconnecting.${since}`;
  if (performance.now() - visibleSince < STALE_GRACE_PERIOD) return null;
  if (live.isStale) return `The dashboard has stopped sending updates.${since}`;
  if (!summary.isStale) return null;
  return `Problems, calls and incidents are from ${exactClock(summary.at)}: ${summary.error ?? "the nodes are slow to respond"}.`;
};

const drawHeader = () => {
  const summary = pollSummary();
  const problems = problemCount(summary.data?.findings ?? []);
  const text = staleReason(summary);
  const age = now() - (live.isLost || live.isStale ? live.at : summary.at);
  const state = !live.at ? "connecting …" : text ? `${duration(age)} old` : "live";
  const problemText = problems > 0 && plural(problems, "problem");
  patch(status,
    h("a.brand", { href: address("") }, "nebula"),
    h("span.realm", summary.data?.realm),
    h("span", { id: "state", class: text ? "bad" : live.at ? "good" : null }, state),
    problemText && h("a.badge.bad", { href: address("") }, problemText),
    selectedRange()?.intersectsNode(main) && h("span.held", "updates paused for selected text"));
  patch(warning, text && h("p", text));
  main.classList.toggle("stale", live.isLost || live.isStale);
  const name = route.kind === "node" ? findNode(route.name)?.name : route.name;
  document.title = [problemText, name, summary.data?.realm, "nebula"].filter(Boolean).join(" · ");
};

const page = (isSearch) => {
  try {
    return isSearch ? searchPage(route.search) : PAGES[route.kind](route.name);
  } catch (error) {
    // Stale content must not remain on screen while the header says "live".
    console.error(error);
    return h("p.callout", `Cannot render the response: ${error.message}. If the dashboard was upgraded, reload the page.`);
  }
};

const draw = () => {
  clearTimeout(tick);
  tick = setTimeout(draw, REDRAW_INTERVAL);
  keepLive();
  drawHeader();
  if (field.value !== route.search) field.value = route.search;
  const isSearch = route.search.trim() !== "";
  const key = isSearch ? "search" : address(route.kind, route.name);
  if (key !== shownKey) clearHover();
  shownKey = key;
  follow(route.kind === "event" && !document.hidden ? route.name : null);
  if (!document.hidden) patch(main, h("div.page", { key }, page(isSearch)));
  abortUnused();
};

const onKey = (event) => {
  if (event.ctrlKey || event.metaKey || event.isComposing) return;
  const isTyping = event.target === field;
  if (event.key === "/" && !isTyping) {
    field.focus();
    field.select();
  } else if (event.key === "Escape") {
    if (isTyping) main.focus({ preventScroll: true });
    if (!isTyping || route.search) goBack();
  } else if (event.key === "Enter" && isTyping) {
    main.querySelector("section a")?.focus();
  } else {
    return;
  }
  event.preventDefault();
};

onRedraw(draw);
startRoutes(draw);
field.addEventListener("input", () => setSearch(field.value));
document.addEventListener("keydown", onKey);
document.addEventListener("visibilitychange", () => {
  visibleSince = performance.now();
  redraw();
});
draw();
