// Hash router. Keeps the page and the search in the URL, such as `#/service/Users?q=db`, and
// restores the scroll position and focused link on back navigation.

// `kind` is "" for the overview.
export const route = { kind: "", name: "", search: "" };

export const address = (kind, name) => (kind ? `#/${kind}/${encodeURIComponent(name)}` : "#/");
export const searchAddress = (text) => `#/?q=${encodeURIComponent(text)}`;

// How many entries of the browser's history before this one belong to the dashboard.
let depth = 0;
let draw = null;
const scrollStates = new Map();

const decode = (text = "") => {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
};

const read = () => {
  const [path, search] = location.hash.split("?q=");
  const [, kind = "", name] = /^#\/(node|service|event|work|trace)\/(.*)$/.exec(path) ?? [];
  return { kind, name: decode(name), search: decode(search) };
};

const scrollStateKey = () => `${depth} ${Boolean(route.search.trim())}`;

const saveScrollState = () => {
  const link = document.activeElement.closest("main a");
  scrollStates.set(scrollStateKey(), { top: scrollY, href: link?.getAttribute("href"), section: link?.closest("section")?.id });
};

const findLink = (scrollState) => {
  const links = document.getElementById(scrollState?.section)?.querySelectorAll("a") ?? [];
  return [...links].find((link) => link.getAttribute("href") === scrollState.href);
};

const onNavigate = () => {
  saveScrollState();
  const isNew = !history.state;
  depth = isNew ? depth + 1 : history.state.depth;
  history.replaceState({ depth }, "");
  if (isNew) [true, false].forEach((isSearch) => scrollStates.delete(`${depth} ${isSearch}`));
  Object.assign(route, read());
  getSelection().removeAllRanges();
  draw();
  const scrollState = scrollStates.get(scrollStateKey());
  (findLink(scrollState) ?? document.querySelector("main")).focus({ preventScroll: true });
  scrollTo(0, scrollState?.top ?? 0);
};

// The search overlays the current page and adds no history entry.
export const setSearch = (text) => {
  saveScrollState();
  route.search = text;
  draw();
  scrollTo(0, text.trim() ? 0 : (scrollStates.get(scrollStateKey())?.top ?? 0));
  const query = text ? `?q=${encodeURIComponent(text)}` : "";
  history.replaceState({ depth }, "", address(route.kind, route.name) + query);
};

// Closes the search, or leaves a node, service or event page.
export const goBack = () => {
  if (route.search) setSearch("");
  else if (route.kind && depth > 0) history.back();
  else if (route.kind) location.hash = address("");
};

export const startRoutes = (callback) => {
  draw = callback;
  depth = history.state?.depth ?? 0;
  history.scrollRestoration = "manual";
  history.replaceState({ depth }, "");
  Object.assign(route, read());
  addEventListener("hashchange", onNavigate);
  addEventListener("click", (event) => {
    // A link to the current URL would erase the depth of its history entry.
    if (event.target.closest("a")?.href !== location.href || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    scrollTo(0, 0);
  });
};
