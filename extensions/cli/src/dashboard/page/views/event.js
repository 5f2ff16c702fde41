// The page that follows the events of one type.

import { pollSummary, listen, now } from "../lib/data.js";
import { h, redraw } from "../lib/dom.js";
import { exactClock, plural } from "../lib/format.js";
import { nameLink } from "../components/links.js";
import { heading, note, section } from "../components/parts.js";
import { eventTable } from "../components/tables.js";

const MAX_EVENTS = 100;

// `events` is sorted newest first. `held` is the snapshot shown while paused.
let followed = null;

// Follows an event type, or stops following if `name` is null.
export const follow = (name) => {
  if ((followed?.name ?? null) === name) return;
  followed?.stream.close();
  followed = null;
  if (name === null) return;
  const events = [];
  let number = 0;
  const stream = listen(`api/events/${encodeURIComponent(name)}`, (event) => {
    events.unshift({ ...event, number: number++, time: now() });
    events.splice(MAX_EVENTS);
  });
  followed = { name, stream, events, held: null };
};

const item = (event) =>
  h("li", { key: event.number },
    h("span.dim", exactClock(event.time)), " ", nameLink(event.publisher), " ", h("code", JSON.stringify(event.value)),
    event.missed > 0 && h("p.bad", `${plural(event.missed, "event")} missed before this event`));

const denial = ({ number, time, error }) =>
  h("li", { key: number }, h("span.dim", exactClock(time)), " ", h("span.bad", `cannot follow events: ${error}`));

export const eventPage = (name) => {
  const { stream, events, held } = followed;
  const rows = pollSummary().data?.events.filter((one) => one.name === name) ?? [];
  const onclick = () => {
    followed.held = followed.held ? null : [...events];
    redraw();
  };
  const controls = h("div.choice", h("button", { type: "button", "aria-pressed": Boolean(held), onclick }, "Pause"));
  const aside = stream.isLost ? h("span.bad", "connection lost; reconnecting …") : "newest first";
  const shown = held ?? events;
  return [
    heading("Event", name),
    rows.length > 0 && section({ id: "events", title: "Totals" }, eventTable(rows)),
    section({ id: "follow", title: "Live events", aside, controls },
      shown.length ? h("ol", shown.map((one) => (one.error ? denial(one) : item(one)))) : note("waiting for the next event …")),
  ];
};
