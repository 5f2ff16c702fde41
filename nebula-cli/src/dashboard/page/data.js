// Gets the data from the server, and knows how old it is.

import { redraw } from "./dom.js";

const REQUEST_TIMEOUT = 40_000;
const RECONNECT_DELAY = 3000;
// A stream that is silent for this time is opened again.
const RECONNECT_SILENCE = 20_000;
// Figures of the stream are stale at this age, and an answer this long after the next one was due.
const STALE_LIVE = 5000;
const STALE_ANSWER = 20_000;
// Answers that nothing shows are kept this long, for the way back.
const KEEP = 60_000;
const SUMMARY_PERIOD = 5000;

// How far the clock of the server is ahead. All times on the page are those of the server.
let skew = 0;
export const now = () => Date.now() + skew;

const answers = new Map();
const wanted = new Set();

const setClock = (response) => {
  const ahead = Date.parse(response.headers.get("date")) - Date.now();
  // The header has whole seconds.
  if (!(Math.abs(ahead - skew) > 3000)) return;
  for (const one of [live, ...answers.values()]) one.at &&= one.at + ahead - skew;
  skew = ahead;
};

const load = async (url, answer, period) => {
  const request = new AbortController();
  const timer = setTimeout(() => request.abort("timeout"), REQUEST_TIMEOUT);
  answer.request = request;
  try {
    const response = await fetch(url, { signal: request.signal, cache: "no-store" });
    setClock(response);
    if (response.ok) Object.assign(answer, { data: await response.json(), at: now(), error: null });
    else answer.error = (await response.text()) || `the dashboard answers with status ${response.status}`;
  } catch {
    if (request.signal.reason !== "unwanted") answer.error = "the dashboard does not answer";
  }
  clearTimeout(timer);
  answer.request = null;
  const wait = answer.error ? Math.min(period, SUMMARY_PERIOD) : period;
  answer.due = request.signal.reason === "unwanted" ? 0 : performance.now() + wait;
  redraw();
};

// The last answer for a URL: `data` (null until it has come), `at`, `error` and `isStale`. It is
// fetched again `period` after each answer while the page asks for it, and never twice at once.
export const ask = (url, period = SUMMARY_PERIOD) => {
  if (!answers.has(url)) answers.set(url, { data: null, at: 0, error: null, due: 0, request: null });
  const answer = answers.get(url);
  wanted.add(url);
  answer.isStale = Boolean(answer.data && (answer.error || now() - answer.at > period + STALE_ANSWER));
  if (!answer.request && performance.now() >= answer.due) load(url, answer, period);
  return answer;
};

export const askSummary = () => ask("api/summary");

// Ends the requests that nobody has asked for since the last call: a browser has only six
// connections to a server, and frozen nodes would hold them all.
export const dropUnwanted = () => {
  for (const [url, answer] of answers) {
    if (wanted.has(url)) continue;
    if (answer.request) answer.request.abort("unwanted");
    else if (performance.now() - answer.due > KEEP) answers.delete(url);
  }
  wanted.clear();
};

// Opens a stream of server-sent events, and again if the browser gives up.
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

// What the stream of each second has said. `nodes` is null until then.
export const live = { nodes: null, named: new Map(), services: null, at: 0, isLost: false, isStale: false };
let liveStream = null;
let heard = 0;

export const isGone = (node) => node.state === "lost" || node.state === "left";
export const goneAt = (node) => live.at - 1000 * (node.gone_seconds ?? 0);

// The nodes with a name: the living ones, then those that went last.
export const nodesCalled = (name) => live.named.get(name) ?? [];

const receiveLive = (news) => {
  heard = performance.now();
  const named = new Map();
  for (const node of [...news.nodes].sort((a, b) => (a.gone_seconds ?? -1) - (b.gone_seconds ?? -1))) {
    if (!named.get(node.name)?.push(node)) named.set(node.name, [node]);
  }
  Object.assign(live, { nodes: news.nodes, named, services: news.services ?? live.services, at: now() });
};

// Keeps the stream open while the page is seen. Hidden tabs would use up the connections.
export const keepLive = () => {
  if (document.hidden || performance.now() - heard > RECONNECT_SILENCE) {
    liveStream?.close();
    liveStream = null;
  }
  if (!document.hidden && !liveStream) {
    heard = performance.now();
    liveStream = listen("api/live", receiveLive);
  }
  live.isLost = Boolean(liveStream?.isLost);
  live.isStale = live.nodes !== null && now() - live.at > STALE_LIVE;
};
