// A minimal virtual DOM: patches the document only where it differs from the element descriptions.
// Names and errors come from other nodes, so they are rendered as text nodes, never as markup.

const SVG = "http://www.w3.org/2000/svg";
const REDRAW_DELAY = 25;

// The description from which each element was last drawn.
const drawn = new WeakMap();
let draw = null;
let timer = null;

// Describes an element: `h("a.dim", { href }, "text")`. Attributes are optional. `key` identifies
// the element among its siblings, `on…` are handlers, and `style` is an object. Children that are
// `null`, `undefined`, `false` or "" are skipped.
export const h = (selector, ...rest) => {
  const [tag, ...classes] = selector.split(".");
  const hasAttributes = rest[0]?.constructor === Object && !rest[0].tag;
  const { key, ...attributes } = hasAttributes ? rest.shift() : {};
  attributes.class = [...classes, attributes.class].filter(Boolean).join(" ") || null;
  return { tag, key: key ?? attributes.id ?? selector, attributes, children: flat(rest) };
};

const flat = (children, all = []) => {
  for (const child of children) {
    if (Array.isArray(child)) flat(child, all);
    else if (child || child === 0) all.push(child);
  }
  return all;
};

const setAttributes = (element, old, attributes) => {
  for (const name in { ...old, ...attributes }) {
    const value = attributes[name];
    if (value === old[name]) continue;
    if (name.startsWith("on")) {
      element[name] = value ?? null;
    } else if (name === "style") {
      // The content security policy forbids the attribute.
      for (const one in { ...old.style, ...value }) element.style.setProperty(one, value?.[one] ?? "");
    } else if (value === null || value === undefined) {
      element.removeAttribute(name);
    } else {
      element.setAttribute(name, value);
    }
  }
};

const create = (parent, child) => {
  if (!child.tag) return document.createTextNode("");
  const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
};

const identity = (child) => (child?.tag ? `${child.tag} ${child.key}` : "");

// Reuses or creates a DOM node for each child, and removes the unused nodes.
const match = (parent, children) => {
  const present = [];
  for (let node = parent.firstChild; node; node = node.nextSibling) present.push(node);
  const isSame = (node, at) => drawn.get(node)?.tag === children[at].tag && drawn.get(node)?.key === children[at].key;
  if (present.length === children.length && present.every(isSame)) return present;
  const unused = new Map();
  for (const node of present) {
    const key = identity(drawn.get(node));
    if (!unused.get(key)?.push(node)) unused.set(key, [node]);
  }
  const nodes = children.map((child) => unused.get(identity(child))?.shift() ?? create(parent, child));
  for (const rest of unused.values()) rest.forEach((node) => node.remove());
  return nodes;
};

const update = (parent, children, selected) => {
  const nodes = match(parent, children);
  children.forEach((child, at) => {
    const node = nodes[at];
    if (child.tag) {
      setAttributes(node, drawn.get(node)?.attributes ?? {}, child.attributes);
      drawn.set(node, child);
      update(node, child.children, selected);
    } else if (node.data !== String(child) && !selected?.intersectsNode(node)) {
      node.data = child;
    }
  });

  // Moving a node would clear its focus or selection, so the other nodes move around it.
  let next = parent.firstChild;
  for (const node of nodes) {
    const stays = node === next || node.contains(document.activeElement) || selected?.intersectsNode(node);
    if (stays) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
};

// The range of the selected text, if any. Selected text is not updated.
export const selectedRange = () => {
  const selection = getSelection();
  const range = selection.rangeCount ? selection.getRangeAt(0) : null;
  return range?.collapsed === false ? range : null;
};

// Updates the children of `parent` to match the descriptions.
export const patch = (parent, ...children) => update(parent, flat(children), selectedRange());

export const onRedraw = (callback) => {
  draw = callback;
};

// Schedules a redraw, coalescing all changes until then.
export const redraw = () => {
  timer ??= setTimeout(() => {
    timer = null;
    draw();
  }, REDRAW_DELAY);
};
