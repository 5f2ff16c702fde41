// Turns the names of nodes and services into links, also within sentences.

import { pollSummary, isGone, live, nodesNamed } from "../lib/data.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { address, searchAddress } from "../lib/route.js";

export const nodeLink = (node) => h("a", { href: address("node", node.id) }, node.name);
export const serviceLink = (name, text = name) => h("a", { href: address("service", name) }, text);
export const workLink = (name, text = name) => h("a", { href: address("work", name) }, text);
export const methodLink = (method) => serviceLink(method.service, `${method.service}.${method.method}`);

// A name shared by several live nodes links to a search for all of them.
export const nameLink = (name) => {
  const [first, second] = nodesNamed(name);
  if (second && !isGone(second)) return h("a", { href: searchAddress(name) }, name);
  return first ? nodeLink(first) : name;
};

// The first `limit` links, separated by commas, and a count of the rest.
export const linkList = (items, link, limit = Infinity, nameOf = String) => {
  const rest = items.slice(limit).map(nameOf);
  return [
    items.slice(0, limit).map((item, at) => [at > 0 && ", ", link(item)]),
    rest.length > 0 && [" ", h("span.dim.whole", { title: rest.join(", ") }, `and ${count(rest.length)} more`)],
  ];
};

// A service that is otherwise healthy has the state of its least healthy method, which is first.
const withWorkState = ({ services, work }) => services.map((row) => {
  const method = row.state === "ok" && work.find((one) => one.name.replace(/\.[^.]*$/, "") === row.service && one.kind !== "event");
  return method ? { ...row, state: method.state === "stopped" ? "failing" : method.state } : row;
});

// All services. State and rates are missing until the summary has loaded.
export const allServices = () => {
  const { data } = pollSummary();
  return data ? (data.shownServices ??= withWorkState(data)) : live.services;
};

let known = { rows: null, names: new Set() };

export const isService = (name) => {
  const rows = allServices();
  if (rows !== known.rows) known = { rows, names: new Set(rows?.map((row) => row.service)) };
  return known.names.has(name);
};

// The service that "Users" or "Users.find" refers to.
export const serviceOf = (word) => [word, word.replace(/\.[^.]*$/, "")].find(isService);

const linkWord = (word) => {
  // A node called "a" must not turn each article into a link.
  if (/^[a-z]{0,2}$/.test(word)) return null;
  if (nodesNamed(word).length) return nameLink(word);
  if (!isService(word) && pollSummary().data?.work.some((row) => row.name === word && row.state !== "ok")) return workLink(word);
  const [, page, name] = /^nebula (work|trace) '?([^']+)'?$/.exec(word) ?? [];
  if (page) return h("a", { href: address(page, name) }, word);
  const service = serviceOf(word);
  return service === undefined ? null : serviceLink(service, word);
};

// Splits text into words (even indices) and separators (odd indices).
const words = (text) => text.split(/((?:[\s,;()`]|[.:](?=\s|$))+)/);

const linkWords = (text) => {
  const parts = [""];
  words(text).forEach((word, at) => {
    const link = at % 2 === 0 && linkWord(word);
    if (link) parts.push(link, "");
    else parts[parts.length - 1] += word;
  });
  return parts;
};

// Renders a message with links. Text between backticks becomes code.
export const sentence = (text) =>
  text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", linkWord(part) ?? part) : linkWords(part)));

// Whether a sentence names a node, a service or one of its methods.
export const mentions = (text, name) =>
  text.includes(`\`${name}\``) || words(text).some((word) => word === name || serviceOf(word) === name);
