// Uses the example `gateway` with the client `typescript-fetch` of openapi-generator.

import * as shop from "./client/index";

declare const process: { argv: string[] };

async function failure(call: Promise<unknown>): Promise<unknown> {
  const error = await call.catch((error) => error);
  if (error instanceof shop.ResponseError) return error.response.json();
  throw new Error(`expected an error response, got ${JSON.stringify(error)}`);
}

async function main() {
  const orders = new shop.OrdersApi(new shop.Configuration({ basePath: process.argv[2] }));
  const order: shop.NewOrder = {
    customer: { name: "Ada", address: { street: "1 Via Roma", city: "Turin" } },
    lines: [{ item: "tea", count: 2 }],
    payment: { type: "invoice", days: 30 },
    deliverOn: new Date("2030-05-17"),
  };
  const placed = await orders.ordersPlace({ ordersPlaceRequest: { order } });
  const { id, cents, details } = await orders.ordersFind({ ordersFindRequest: { id: placed.id } });
  console.log(`large id: ${id === placed.id && id > 2 ** 32}`);
  if (details.payment.type === "invoice") console.log(`found: ${cents} cents, in ${details.payment.days} days`);

  order.lines = [{ item: "cup", count: 500 }];
  const { error } = shop.PlaceErrorResponseFromJSON(await failure(orders.ordersPlace({ ordersPlaceRequest: { order } })));
  if (typeof error === "object") console.log(`refused: at most ${error.tooMany.most}`);
  const missing = shop.StatusFromJSON(await failure(orders.ordersFind({ ordersFindRequest: { id: 2 ** 53 - 1 } })));
  console.log(`missing: ${missing.message}`);
}

void main();
