// Mistakes that the compiler finds. It fails if a marked line compiles.

import type { Client } from "openapi-fetch";
import type { components, paths } from "./api.js";
import { type Gateway, follow, stream } from "./streams.js";

type NewOrder = components["schemas"]["NewOrder"];

export async function mistakes(client: Client<paths>, gateway: Gateway, order: NewOrder) {
  const { data, error } = await client.POST("/Orders/place", { body: { order } });
  // @ts-expect-error: a field of a nested struct
  data?.details.customer.adress;
  // @ts-expect-error: an optional field may be missing
  data?.details.note.length;
  // @ts-expect-error: only one variant has this field
  data?.details.payment.days;
  // @ts-expect-error: a variant
  order.payment = { type: "cheque" };
  // @ts-expect-error: a date is a text
  order.deliverOn = 20300517;
  if (error && "error" in error) {
    // @ts-expect-error: a variant of an error
    error.error === "SoldOut";
    if (error.error !== "Empty") {
      // @ts-expect-error: a field of an error
      error.error.TooMany.least;
    }
  }
  // @ts-expect-error: an argument
  await client.POST("/Orders/find", { body: { number: 1 } });
  // @ts-expect-error: a method
  await client.POST("/Orders/cancel", { body: { id: 1 } });

  // @ts-expect-error: it returns no stream
  await stream(gateway, "/Orders/find", { id: 1 });
  // @ts-expect-error: an argument of a stream
  await stream(gateway, "/Orders/track", { id: "1" });
  const tracked = await stream(gateway, "/Orders/track", { id: 1 });
  // @ts-expect-error: a field of its error
  tracked.error?.cod;
  for await (const progress of tracked.items ?? []) {
    // @ts-expect-error: a variant in an item
    progress.step === "lost";
  }
  // @ts-expect-error: a field of an event
  follow(gateway, "/events/OrderPlaced", { onEvent: (event) => event.town, onMissed() {} });
}
