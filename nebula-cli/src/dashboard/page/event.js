// The page that follows the events of one type.

import { askSummary, listen, now } from "./data.js";
import { h, redraw } from "./dom.js";
import { exactClock, plural } from "./format.js";
import { nameLink } from "./links.js";
import { heading, note, section } from "./parts.js";
import { eventTable } from "./tables.js";

const MOST = 100;

// `events` has the newest first. `held` are those that are shown during a pause.
let followed = null;

// Follows a type, or with `null` none.
export const follow = (name) => {
  if ((followed?.name ?? null) === name) return;
  followed?.stream.close();
  followed = null;
  if (name === null) return;
  const events = [];
  let number = 0;
  const stream = listen(`api/events/${encodeURIComponent(name)}`, (event) => {
    events.unshift({ ...event, number: number++, time: now() });
    events.splice(MOST);
  });
  followed = { name, stream, events, held: null };
};

const item = (event) =>
  h("li", { key: event.number },
    h("span.dim", exactClock(event.time)), " ", nameLink(event.publisher), " ", h("code", JSON.stringify(event.value)),
    event.missed > 0 && h("p.bad", `${plural(event.missed, "event")} before it did not arrive`));

export const eventPage = (name) => {
  const { stream, events, held } = followed;
  const rows = askSummary().data?.events.filter((one) => one.name === name) ?? [];
  const onclick = () => {
    followed.held = followed.held ? null : [...events];
    redraw();
  };
  const controls = h("div.choice", h("button", { type: "button", "aria-pressed": Boolean(held), onclick }, "Pause"));
  const aside = stream.isLost ? h("span.bad", "the connection is lost; trying again …") : "the newest first";
  const shown = held ?? events;
  return [
    heading("Event", name),
    rows.length > 0 && section({ id: "events", title: "So far" }, eventTable(rows)),
    section({ id: "follow", title: "As they come", aside, controls },
      shown.length ? h("ol", shown.map(item)) : note("waiting for the next event …")),
  ];
};
