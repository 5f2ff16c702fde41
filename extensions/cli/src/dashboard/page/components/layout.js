// Layered graph layout (Sugiyama), from left to right.
//
// Vertices occupy the even layers. An edge gets a slot in every layer that it crosses, and its label
// goes into the first of them, so labels overlap neither each other nor vertices. The result depends
// only on the order and sizes of the input.

export const VERTEX_HEIGHT = 30;
const LABEL_WIDTH = 156;
const LABEL_HEIGHT = 40;
// Space above a vertex for a self edge and its label.
const LOOP_WIDTH = 184;
const LOOP_HEIGHT = 46;
const LOOP_RADIUS = 16;
const LANE_HEIGHT = 8;
const VERTEX_GAP = 12;
// Bounds of the horizontal gap between layers, which grows with the steepest edge.
const MIN_LAYER_GAP = 26;
const MAX_LAYER_GAP = 120;
const MARGIN = 4;
const SWEEPS = 6;
const ARROW = 8;

const mean = (numbers) => numbers.reduce((sum, number) => sum + number, 0) / numbers.length;
const point = (x, y) => `${x.toFixed(1)},${y.toFixed(1)}`;

// Reverse postorder of a depth-first search. Only edges that close a cycle point backwards in it.
const topologicalOrder = (ids, edges) => {
  const targets = new Map(ids.map((id) => [id, []]));
  for (const { from, to } of edges) targets.get(from).push(to);
  const seen = new Set();
  const order = [];
  const visit = (id) => {
    if (seen.has(id)) return;
    seen.add(id);
    targets.get(id).forEach(visit);
    order.unshift(id);
  };
  // Starting at the sources breaks each cycle where it returns to its entry.
  const called = new Set(edges.map(({ to }) => to));
  [...ids.filter((id) => !called.has(id)), ...ids].forEach(visit);
  return order;
};

// Longest-path layering, with the edges that close a cycle reversed.
const assignLayers = (slots, edges) => {
  const order = topologicalOrder([...slots.keys()], edges);
  const position = new Map(order.map((id, at) => [id, at]));
  const links = edges.map((edge) => {
    const isReversed = position.get(edge.from) > position.get(edge.to);
    const [left, right] = isReversed ? [edge.to, edge.from] : [edge.from, edge.to];
    return { id: edge.id, isReversed, left: slots.get(left), right: slots.get(right) };
  });
  for (const { left, right } of links.toSorted((a, b) => position.get(a.left.id) - position.get(b.left.id))) {
    right.layer = Math.max(right.layer, left.layer + 2);
  }
  // A source moves up to its nearest target, which shortens its edges.
  for (const source of [...slots.values()].filter(({ layer }) => layer === 0)) {
    const targets = links.filter(({ left }) => left === source).map(({ right }) => right.layer);
    if (targets.length) source.layer = Math.min(...targets) - 2;
  }
  return links;
};

// `above` and `below` are the space that a slot needs around its `y`.
const newSlot = (layer, width, above, below = above) => ({ layer, width, above, below, y: 0, before: [], after: [] });

// Connects the ends of a link through one new slot per layer, and returns all slots of the path.
const route = ({ left, right }) => {
  const path = [left, newSlot(left.layer + 1, LABEL_WIDTH, LABEL_HEIGHT / 2)];
  for (let layer = left.layer + 2; layer < right.layer; layer++) path.push(newSlot(layer, 0, LANE_HEIGHT / 2));
  path.push(right);
  for (let at = 1; at < path.length; at++) {
    path[at - 1].after.push(path[at]);
    path[at].before.push(path[at - 1]);
  }
  return path;
};

// Sorts a layer by the barycenter of each slot's neighbours, and moves the slots as close to it as
// they get without overlapping (pool adjacent violators).
const align = (layer, neighboursOf) => {
  for (const slot of layer) {
    const neighbours = neighboursOf(slot);
    if (neighbours.length) slot.y = mean(neighbours.map(({ y }) => y));
  }
  layer.sort((a, b) => a.y - b.y);
  const blocks = [];
  let height = 0;
  for (const slot of layer) {
    const block = { shift: slot.y - height - slot.above, size: 1 };
    slot.y = height + slot.above;
    height = slot.y + slot.below;
    while (blocks.at(-1)?.shift > block.shift) {
      const { shift, size } = blocks.pop();
      block.shift = (block.shift * block.size + shift * size) / (block.size + size);
      block.size += size;
    }
    blocks.push(block);
  }
  const shifts = blocks.flatMap(({ shift, size }) => Array(size).fill(shift));
  layer.forEach((slot, at) => (slot.y += shifts[at]));
};

// Sets `y` of all slots, and returns the total height.
const placeVertically = (layers) => {
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    for (const layer of layers) align(layer, (slot) => slot.before);
    for (const layer of layers.toReversed()) align(layer, (slot) => slot.after);
  }
  for (const layer of layers) align(layer, (slot) => [...slot.before, ...slot.after]);
  const top = Math.min(...layers.map(([first]) => first.y - first.above)) - MARGIN;
  for (const slot of layers.flat()) slot.y = Math.round(slot.y - top);
  return Math.max(...layers.map((layer) => layer.at(-1).y + layer.at(-1).below)) + MARGIN;
};

// Sets `x` of all slots, widens them to their layer, and returns the total width.
const placeHorizontally = (layers) => {
  let x = MARGIN;
  for (const layer of layers) {
    const width = Math.max(...layer.map((slot) => slot.width));
    for (const slot of layer) Object.assign(slot, { x, width });
    const rise = Math.max(0, ...layer.flatMap((slot) => slot.after.map(({ y }) => Math.abs(y - slot.y))));
    x += width + (layer === layers.at(-1) ? MARGIN : Math.round(Math.min(MAX_LAYER_GAP, MIN_LAYER_GAP + rise / 8)));
  }
  return x;
};

// Where the edge through `slot` meets a vertex. The edges of one side are spread over its height.
const port = (vertex, side, slot) => {
  const index = side.filter(({ y }) => y < slot.y).length;
  return vertex.y + VERTEX_HEIGHT * ((index + 1) / (side.length + 1) - 0.5);
};

// A triangle with its tip at `x`, `y` that points in the direction of the unit vector `dx`, `dy`.
const arrow = (x, y, dx, dy = 0) => {
  const corner = (side) => point(x - ARROW * (dx + side * dy), y - ARROW * (dy + side * dx));
  return `M${point(x, y)}L${corner(0.45)}L${corner(-0.45)}Z`;
};

const linkShape = ({ left, right, isReversed }, path) => {
  const inner = path.slice(1, -1);
  const [label] = inner;
  const start = { x: left.x + left.width, y: port(left, left.after, label), width: isReversed ? ARROW : 0 };
  const end = { x: right.x - (isReversed ? 0 : ARROW), y: port(right, right.before, inner.at(-1)), width: 0 };
  const steps = [start, ...inner, end].map(({ x, y, width }, at, all) => {
    if (at === 0) return `M${point(x + width, y)}`;
    const last = all[at - 1];
    const middle = (last.x + last.width + x) / 2;
    return `C${point(middle, last.y)} ${point(middle, y)} ${point(x, y)}h${width}`;
  });
  // An edge that runs against the reading direction gets a second arrowhead, next to its label.
  const arrows = isReversed ? arrow(start.x, start.y, -1) + arrow(label.x, label.y, -1) : arrow(right.x, end.y, 1);
  return { line: steps.join(""), arrows, x: label.x + label.width / 2, upperY: label.y - 5, lowerY: label.y + 13 };
};

const loopShape = (vertex) => {
  const x = vertex.x + vertex.width / 2;
  const y = vertex.y - VERTEX_HEIGHT / 2;
  const [left, right, top] = [x - LOOP_RADIUS, x + LOOP_RADIUS, y - LOOP_RADIUS - 3];
  const line = `M${point(left, y)}C${point(left, top)} ${point(right, top)} ${point(right, y - ARROW)}`;
  return { line, arrows: arrow(right, y, 0, 1), x, upperY: top - 13, lowerY: top };
};

// Lays out `vertices` (`{ id, width }`) and at least one edge (`{ id, from, to }`). Returns the total
// size, and maps from ids to each vertex's left edge `x`, center `y` and `width`, and to each edge's
// SVG paths `line` and `arrows` and the position of its two-line label.
export const layOut = (vertices, edges) => {
  const half = (VERTEX_HEIGHT + VERTEX_GAP) / 2;
  const slots = new Map(vertices.map(({ id, width }) => [id, { id, ...newSlot(0, width, half) }]));
  const loops = edges.filter(({ from, to }) => from === to);
  for (const { from } of loops) {
    const slot = slots.get(from);
    slot.above += LOOP_HEIGHT;
    slot.width = Math.max(slot.width, LOOP_WIDTH);
  }
  const links = assignLayers(slots, edges.filter(({ from, to }) => from !== to));
  const paths = links.map(route);
  const layers = [];
  for (const slot of new Set([...slots.values(), ...paths.flat()])) (layers[slot.layer] ??= []).push(slot);
  const height = placeVertically(layers);
  const width = placeHorizontally(layers);
  const shapes = [
    ...links.map((link, at) => [link.id, linkShape(link, paths[at])]),
    ...loops.map(({ id, from }) => [id, loopShape(slots.get(from))]),
  ];
  return { width, height, vertices: slots, edges: new Map(shapes) };
};
