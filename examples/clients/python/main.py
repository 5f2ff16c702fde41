"""Uses the example `gateway`."""

import sys
from datetime import date

from shop import Client
from shop import models as m
from shop.api.events import events_order_placed
from shop.api.orders import orders_find, orders_place, orders_track
from streams import follow, stream

client = Client(base_url=sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8080")
order = m.NewOrder(
    customer=m.Customer(name="Ada", address=m.Address(street="1 Via Roma", city="Turin")),
    lines=[m.Line(item=m.Item.TEA, count=2)],
    payment=m.PaymentInvoice(type_="invoice", days=30),
    deliver_on=date(2030, 5, 17),
)

placed = orders_place.sync(client=client, body=m.OrdersPlaceBody(order=order))
if not isinstance(placed, m.Order):
    sys.exit(f"the order has failed: {placed}")
details = placed.details
print(f"placed: {placed.cents} cents, to {details.customer.address.city} on {details.deliver_on:%Y-%m-%d}")
if isinstance(details.payment, m.PaymentInvoice):
    print(f"payment: in {details.payment.days} days")
print(f"note: {details.note or 'none'}")

order.lines = [m.Line(item=m.Item.CUP, count=500)]
match orders_place.sync(client=client, body=m.OrdersPlaceBody(order=order)):
    case m.PlaceErrorResponse(error=m.PlaceErrorTooManyVariant(too_many=too_many)):
        print(f"refused: at most {too_many.most} of {too_many.item.value}")

missing = orders_find.sync(client=client, body=m.OrdersFindBody(id=0))
if isinstance(missing, m.Status):
    print(f"missing: {missing.code}")

for id in (placed.id, 0):
    for progress in stream(orders_track, client, m.OrdersTrackBody(id=id)):
        if isinstance(progress, m.Progress):
            print(f"{progress.step.value}: {progress.percent} %")
        else:
            print(f"not tracked: {progress.code}")

# The type keeps the last event of each city, so one arrives at once.
for event in follow(events_order_placed, client, key="Turin"):
    if isinstance(event, m.OrderPlaced):
        print(f"event: {event.cents} cents in {event.city}")
        break
