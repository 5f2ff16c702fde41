// Uses the example `gateway`. It runs in Node.js and in browsers.

import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";
import { follow, stream } from "./streams.js";

export async function shop(baseUrl: string): Promise<void> {
  const client = createClient<paths>({ baseUrl });
  const order: components["schemas"]["NewOrder"] = {
    customer: { name: "Ada", address: { street: "1 Via Roma", city: "Turin" } },
    lines: [{ item: "tea", count: 2 }],
    payment: { type: "invoice", days: 30 },
    deliverOn: "2030-05-17",
  };

  const placed = await client.POST("/Orders/place", { body: { order } });
  if (placed.error) throw new Error(placed.error.message);
  const { id, cents, details } = placed.data;
  console.log(`placed: ${cents} cents, to ${details.customer.address.city} on ${details.deliverOn}`);
  if (details.payment.type === "invoice") console.log(`payment: in ${details.payment.days} days`);
  console.log(`note: ${details.note ?? "none"}`);

  const lines: typeof order.lines = [{ item: "cup", count: 500 }];
  const refused = await client.POST("/Orders/place", { body: { order: { ...order, lines } } });
  if (refused.error && "error" in refused.error && refused.error.error !== "Empty") {
    const { most, item } = refused.error.error.TooMany;
    console.log(`refused: at most ${most} of ${item}`);
  }

  const missing = await client.POST("/Orders/find", { body: { id: 0 } });
  console.log(`missing: ${missing.error?.code}`);

  const tracked = await stream({ baseUrl }, "/Orders/track", { id });
  if (tracked.error) throw new Error(tracked.error.message);
  for await (const progress of tracked.items) console.log(`${progress.step}: ${progress.percent} %`);
  const untracked = await stream({ baseUrl }, "/Orders/track", { id: 0 });
  console.log(`not tracked: ${untracked.error?.code}`);

  // The type keeps the last event of each city, so one arrives at once.
  await new Promise<void>((resolve) => {
    const events = follow({ baseUrl }, "/events/OrderPlaced", {
      key: "Turin",
      onEvent(event) {
        console.log(`event: ${event.cents} cents in ${event.city}`);
        events.close();
        resolve();
      },
      onMissed: () => console.log("some events were missed"),
    });
  });
}
