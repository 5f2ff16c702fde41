// Shows the call graph, as a diagram or as a table. An edge leads from a caller to a service. The
// caller is a service, or a node if the call was made outside a handler. Jobs, subscriptions and queue
// groups are vertices too.

import { pollSummary, isGone, nodesNamed } from "../lib/data.js";
import { h, redraw } from "../lib/dom.js";
import { compact, count, latency, naturalOrder, plural, rate } from "../lib/format.js";
import { VERTEX_HEIGHT, layOut } from "./layout.js";
import { linkList, nameLink, serviceLink, workLink } from "./links.js";
import { badge, choice, errorCount, failureCount, note, section, shorten, table, whenLoaded } from "./parts.js";
import { address, route, searchAddress } from "../lib/route.js";

// Number of edges shown until the user asks for all.
const MAX_EDGES = 16;
// The server sends at most this many edges.
const MAX_SERVER_EDGES = 200;
const MAX_NAME_WIDTH = 170;
const NAME_PADDING = 12;

const ruler = document.createElement("canvas").getContext("2d");
// The font of `.vertex text` in style.css.
ruler.font = "600 13px system-ui, sans-serif";

// The diagram needs horizontal scrolling on a phone.
let isTable = matchMedia("(max-width: 40rem)").matches;
// The id of the vertex that has the pointer or the focus.
let hovered = null;
let cached = { key: null };

// A node and a service may have the same name.
const vertex = (name, kind) => ({ id: `${kind} ${name}`, name, kind });
const caller = (edge) => vertex(edge.from, edge.from_kind ?? (edge.from_is_service ? "service" : "node"));
const callee = (edge) => vertex(edge.to, edge.to_kind ?? "service");
const edgeId = (edge) => JSON.stringify([caller(edge).id, callee(edge).id]);
const isFromNode = (edge) => caller(edge).kind === "node";
const VERBS = { job: "enqueues", event: "publishes to" };
const LINKS = { service: serviceLink, node: nameLink, job: workLink, event: workLink };
const vertexLink = ({ name, kind }) => [kind !== "service" && h("span.dim", `${kind} `), LINKS[kind](name)];

const byName = (a, b) => naturalOrder(a.from, b.from) || naturalOrder(a.to, b.to) || isFromNode(b) - isFromNode(a);

// Rates count by their order of magnitude, so that the selection rarely changes between responses.
const magnitude = (edge) => Math.floor(Math.log10(Math.max(0.01, edge.per_second)));
const byImportance = (a, b) =>
  b.is_failing - a.is_failing || magnitude(b) - magnitude(a) || isFromNode(a) - isFromNode(b) || byName(a, b);

// Truncates the middle of a long name, because similar names tend to differ at one end.
const fit = (name) => {
  const characters = [...name];
  let text = name;
  for (let kept = Math.min(20, characters.length >> 1); kept > 0 && ruler.measureText(text).width > MAX_NAME_WIDTH; kept--) {
    text = `${characters.slice(0, kept).join("")}…${characters.slice(-kept).join("")}`;
  }
  return { text, width: Math.ceil(ruler.measureText(text).width) + 2 * NAME_PADDING };
};

// The layout depends only on the set of edges, so the diagram stays in place while rates change.
const layoutFor = (edges) => {
  const sorted = edges.toSorted(byName);
  const key = sorted.map(edgeId).join();
  if (key !== cached.key) {
    const endpoints = new Map(sorted.flatMap((edge) => [caller(edge), callee(edge)]).map((one) => [one.id, one]));
    const vertices = [...endpoints.values()].map((one) => ({ ...one, ...fit(one.name) }));
    const layout = layOut(vertices, sorted.map((edge) => ({ id: edgeId(edge), from: caller(edge).id, to: callee(edge).id })));
    // The tab order follows the layers.
    const box = ({ id }) => layout.vertices.get(id);
    vertices.sort((a, b) => box(a).x - box(b).x || box(a).y - box(b).y);
    cached = { key, vertices, layout };
  }
  return cached;
};

const shortRate = (number) => (number >= 1000 ? compact(number) : rate(number));

const describe = (edge) => [
  `${edge.from} ${VERBS[edge.to_kind] ?? "calls"} ${edge.to}${edge.is_failing ? ", failing" : ""}:`,
  `${rate(edge.per_second)} calls/s, ${rate(edge.failed_per_second)} failed/s, ${rate(edge.errors_per_second)} errors/s,`,
  `p99 ${latency(edge.p99_us)}.`,
  edge.state ? `State: ${edge.state}` : `Methods: ${edge.methods.join(", ")}`,
].join(" ");

const drawEdge = (edge, { line, arrows, x, upperY, lowerY }, highlighted) => {
  const isFaded = highlighted !== null && ![caller(edge).id, callee(edge).id].includes(highlighted);
  const classes = [edge.is_failing && "failing", isFaded && "faded"].filter(Boolean).join(" ");
  const failures = [
    edge.failed_per_second > 0 && `${shortRate(edge.failed_per_second)} failed/s`,
    edge.errors_per_second > 0 && `${shortRate(edge.errors_per_second)} errors/s`,
  ].filter(Boolean).join(" · ");
  return h("g.edge", { key: edgeId(edge), class: classes, role: "img" },
    h("title", describe(edge)),
    h("path.line", { d: line }),
    h("path.arrows", { d: arrows }),
    h("text", { x, y: upperY }, edge.is_failing && "✕ ", `${shortRate(edge.per_second)}/s · p99 ${latency(edge.p99_us)}`),
    h("text", { x, y: lowerY }, failures || (edge.is_failing ? edge.state ?? "failing" : "no errors")));
};

// Returns nothing for the current page and for an unknown node.
const vertexAddress = ({ name, kind }) => {
  if (kind in VERBS) return address("work", name);
  if (kind === "service") return route.kind === "service" && route.name === name ? null : address("service", name);
  const [first, second] = nodesNamed(name);
  return second && !isGone(second) ? searchAddress(name) : first && address("node", first.id);
};

const point = (id) => {
  hovered = id;
  redraw();
};

const drawVertex = (one, { x, y, width }) => {
  const href = vertexAddress(one);
  const [enter, leave] = [() => point(one.id), () => point(null)];
  // Focus handlers would make an SVG element without a link a tab stop.
  const link = href ? { href, onfocus: enter, onblur: leave } : { role: "img" };
  const attributes = { key: one.id, class: one.kind, onpointerenter: enter, onpointerleave: leave, ...link };
  return h(href ? "a.vertex" : "g.vertex", attributes,
    h("title", one.id),
    h("rect", { x, y: y - VERTEX_HEIGHT / 2, width, height: VERTEX_HEIGHT, rx: one.kind === "node" ? VERTEX_HEIGHT / 2 : 5 }),
    h("text", { x: x + width / 2, y, dy: "0.35em" }, one.text));
};

const diagram = (edges) => {
  const { vertices, layout } = layoutFor(edges);
  // An element that is removed gets no event for the pointer or the focus that it had.
  if (!layout.vertices.has(hovered) || !document.querySelector(".vertex:is(:hover, :focus)")) hovered = null;
  const label = "Call graph. The table view lists the same edges.";
  return [
    h("div.diagram", { tabindex: 0, role: "group", "aria-label": label },
      h("svg", { width: layout.width, height: layout.height },
        // Failing edges are drawn last, on top of the others.
        edges.toReversed().map((edge) => drawEdge(edge, layout.edges.get(edgeId(edge)), hovered)),
        vertices.map((one) => drawVertex(one, layout.vertices.get(one.id))))),
    h("ul.legend",
      h("li", h("span.sample.service"), "service"),
      h("li", h("span.sample.node"), "node, calling outside a handler"),
      h("li", h("span.sample.job"), "job"),
      h("li", h("span.sample.event"), "event, or event@group"),
      h("li", h("span.sample.failing"), "✕ failing"),
      h("li", "failed: no result from the method"),
      h("li", "errors: the method returned Err")),
  ];
};

const edgeTable = (id, rows, limit) => table({
  id, rows, limit, key: edgeId,
  columns: [
    ["Caller and service", "text", (edge) => [
      vertexLink(caller(edge)), " → ", vertexLink(callee(edge)), edge.is_failing && [" ", badge("bad", "failing")],
    ]],
    ["Methods", "fact", (edge) => linkList(edge.methods, (method) => workLink(`${edge.to}.${method}`, method), 3), "25%"],
    ["Calls/s", "number", (edge) => rate(edge.per_second)],
    ["Failed/s", "number", (edge) => failureCount(edge.failed_per_second, rate)],
    ["Errors/s", "number", (edge) => errorCount(edge.errors_per_second)],
    ["p99", "number", (edge) => latency(edge.p99_us)],
  ],
});

const content = (edges) => {
  if (!edges.length) return note("no recent calls");
  if (isTable) return edgeTable("graph", edges, MAX_EDGES);
  const [shown, button] = shorten("graph", edges, MAX_EDGES);
  // A failing edge may be scrolled out of view, so a table repeats it.
  const failing = edges.filter((edge) => edge.is_failing);
  return [diagram(shown), button, failing.length > 0 && edgeTable("failing edges", failing, 4)];
};

// The edges from and to `service`, or all edges if `service` is omitted.
export const graphSection = (service) => {
  const summary = pollSummary();
  const all = summary.data ? [...summary.data.graph, ...summary.data.work_graph] : [];
  const touchesService = (edge) => [caller(edge).id, callee(edge).id].includes(vertex(service, "service").id);
  const edges = (service === undefined ? all : all.filter(touchesService)).toSorted(byImportance);
  const failing = edges.filter((edge) => edge.is_failing).length;
  const aside = [
    edges.length > 0 && plural(edges.length, "edge"),
    failing > 0 && `${count(failing)} failing`,
    summary.data?.graph.length >= MAX_SERVER_EDGES && `the cluster's graph is capped at ${MAX_SERVER_EDGES} edges`,
  ].filter(Boolean).join(" · ");
  const controls = edges.length > 0 && choice("Call graph view", [["diagram", false], ["table", true]], isTable, (value) => (isTable = value));
  return section({ id: "graph", title: "Call graph", aside, controls }, whenLoaded(summary, () => content(edges)));
};
