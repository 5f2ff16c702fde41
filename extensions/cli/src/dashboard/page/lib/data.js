// Fetches data from the server and tracks its age.

import { redraw } from "./dom.js";

const REQUEST_TIMEOUT = 40_000;
const RECONNECT_DELAY = 3000;
// A stream that is idle for this long is reopened.
const RECONNECT_SILENCE = 20_000;
// Age at which live metrics are stale, and how overdue a refresh must be for a response to be
// stale.
const STALE_LIVE = 5000;
const STALE_RESPONSE = 20_000;
// Unused responses stay cached this long, for back navigation.
const CACHE_TTL = 60_000;
const SUMMARY_PERIOD = 5000;

// How far the clock of the server is ahead. All times on the page are those of the server.
let skew = 0;
export const now = () => Date.now() + skew;

const results = new Map();
const wanted = new Set();

const setClock = (response) => {
  const ahead = Date.parse(response.headers.get("date")) - Date.now();
  // The header has whole seconds.
  if (!(Math.abs(ahead - skew) > 3000)) return;
  for (const one of [live, ...results.values()]) one.at &&= one.at + ahead - skew;
  skew = ahead;
};

const load = async (url, result, period) => {
  const request = new AbortController();
  const timer = setTimeout(() => request.abort("timeout"), REQUEST_TIMEOUT);
  result.request = request;
  try {
    const response = await fetch(url, { signal: request.signal, cache: "no-store" });
    setClock(response);
    if (response.ok) Object.assign(result, { data: await response.json(), at: now(), error: null });
    else result.error = (await response.text()) || `the dashboard returned status ${response.status}`;
  } catch {
    if (request.signal.reason !== "unwanted") result.error = "the dashboard is unreachable";
  }
  clearTimeout(timer);
  result.request = null;
  const wait = result.error ? Math.min(period, SUMMARY_PERIOD) : period;
  result.due = request.signal.reason === "unwanted" ? 0 : performance.now() + wait;
  redraw();
};

// The latest response for a URL: `data` (null until loaded), `at`, `error` and `isStale`. While the
// page uses the URL, it is polled `period` after each response, with one request in flight.
export const poll = (url, period = SUMMARY_PERIOD) => {
  if (!results.has(url)) results.set(url, { data: null, at: 0, error: null, due: 0, request: null });
  const result = results.get(url);
  wanted.add(url);
  result.isStale = Boolean(result.data && (result.error || now() - result.at > period + STALE_RESPONSE));
  if (!result.request && performance.now() >= result.due) load(url, result, period);
  return result;
};

export const pollSummary = () => poll("api/summary");

// Aborts requests that the page has not used since the last call: a browser has only six
// connections per server, and requests to frozen nodes would occupy them all.
export const abortUnused = () => {
  for (const [url, result] of results) {
    if (wanted.has(url)) continue;
    if (result.request) result.request.abort("unwanted");
    else if (performance.now() - result.due > CACHE_TTL) results.delete(url);
  }
  wanted.clear();
};

// Opens a stream of server-sent events, and reconnects after errors.
export const listen = (url, receive) => {
  let source = null;
  let timer = null;
  const stream = {
    isLost: false,
    close() {
      clearTimeout(timer);
      source.close();
    },
  };
  const setLost = (isLost) => {
    stream.isLost = isLost;
    redraw();
  };
  const open = () => {
    source = new EventSource(url);
    source.onopen = () => setLost(false);
    source.onmessage = (message) => {
      receive(JSON.parse(message.data));
      setLost(false);
    };
    source.onerror = () => {
      stream.close();
      timer = setTimeout(open, RECONNECT_DELAY);
      setLost(true);
    };
  };
  open();
  return stream;
};

// The latest update from the live stream. `nodes` is null until the first update.
export const live = { nodes: null, named: new Map(), services: null, at: 0, isLost: false, isStale: false };
let liveStream = null;
let lastUpdate = 0;

export const isGone = (node) => node.state === "lost" || node.state === "left";
export const goneAt = (node) => live.at - 1000 * (node.gone_seconds ?? 0);

// The nodes with this name: live nodes first, then the most recently departed.
export const nodesNamed = (name) => live.named.get(name) ?? [];

const receiveLive = (update) => {
  lastUpdate = performance.now();
  const named = new Map();
  for (const node of [...update.nodes].sort((a, b) => (a.gone_seconds ?? -1) - (b.gone_seconds ?? -1))) {
    if (!named.get(node.name)?.push(node)) named.set(node.name, [node]);
  }
  Object.assign(live, { nodes: update.nodes, named, services: update.services ?? live.services, at: now() });
};

// Keeps the stream open only while the page is visible, because hidden tabs would exhaust the
// connections.
export const keepLive = () => {
  if (document.hidden || performance.now() - lastUpdate > RECONNECT_SILENCE) {
    liveStream?.close();
    liveStream = null;
  }
  if (!document.hidden && !liveStream) {
    lastUpdate = performance.now();
    liveStream = listen("api/live", receiveLive);
  }
  live.isLost = Boolean(liveStream?.isLost);
  live.isStale = live.nodes !== null && now() - live.at > STALE_LIVE;
};
