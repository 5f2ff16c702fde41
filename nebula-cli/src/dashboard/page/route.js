// Hash router. Keeps the page and the search in the URL, such as `#/service/Users?q=db`, and
// restores the scroll position and focused link on back navigation.

// `kind` is "" for the overview.
export const route = { kind: "", name: "", search: "" };

export const address = (kind, name) => (kind ? `#/${kind}/${encodeURIComponent(name)}` : "#/");
export const searchAddress = (text) => `#/?q=${encodeURIComponent(text)}`;

// How many entries of the browser's history before this one belong to the dashboard.
let depth = 0;
let draw = null;
const places = new Map();

const decode = (text = "") => {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
};

const read = () => {
  const [path, search] = location.hash.split("?q=");
  const [, kind = "", name] = /^#\/(node|service|event)\/(.*)$/.exec(path) ?? [];
  return { kind, name: decode(name), search: decode(search) };
};

const placeKey = () => `${depth} ${Boolean(route.search.trim())}`;

const remember = () => {
  const link = document.activeElement.closest("main a");
  places.set(placeKey(), { top: scrollY, href: link?.getAttribute("href"), section: link?.closest("section")?.id });
};

const findLink = (place) => {
  const links = document.getElementById(place?.section)?.querySelectorAll("a") ?? [];
  return [...links].find((link) => link.getAttribute("href") === place.href);
};

const arrive = () => {
  remember();
  const isNew = !history.state;
  depth = isNew ? depth + 1 : history.state.depth;
  history.replaceState({ depth }, "");
  if (isNew) [true, false].forEach((isSearch) => places.delete(`${depth} ${isSearch}`));
  Object.assign(route, read());
  getSelection().removeAllRanges();
  draw();
  const place = places.get(placeKey());
  (findLink(place) ?? document.querySelector("main")).focus({ preventScroll: true });
  scrollTo(0, place?.top ?? 0);
};

// The search overlays the current page and adds no history entry.
export const setSearch = (text) => {
  remember();
  route.search = text;
  draw();
  scrollTo(0, text.trim() ? 0 : (places.get(placeKey())?.top ?? 0));
  const query = text ? `?q=${encodeURIComponent(text)}` : "";
  history.replaceState({ depth }, "", address(route.kind, route.name) + query);
};

// Closes the search, or leaves a node, service or event page.
export const goBack = () => {
  if (route.search) setSearch("");
  else if (route.kind && depth > 0) history.back();
  else if (route.kind) location.hash = address("");
};

export const startRoutes = (given) => {
  draw = given;
  depth = history.state?.depth ?? 0;
  history.scrollRestoration = "manual";
  history.replaceState({ depth }, "");
  Object.assign(route, read());
  addEventListener("hashchange", arrive);
  addEventListener("click", (event) => {
    // A link to the current URL would erase the depth of its history entry.
    if (event.target.closest("a")?.href !== location.href || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    scrollTo(0, 0);
  });
};
