"""Mistakes that `mypy --strict` finds. It fails if a marked line has no such error."""

from shop import Client
from shop import models as m
from shop.api.events import events_order_placed
from shop.api.orders import orders_place, orders_track
from streams import Missed, follow, stream


def mistakes(client: Client, order: m.NewOrder) -> None:
    placed = orders_place.sync(client=client, body=m.OrdersPlaceBody(order=order))
    placed.cents  # type: ignore[union-attr]
    if isinstance(placed, m.Order):
        placed.details.customer.adress  # type: ignore[attr-defined]
        placed.details.note.upper()  # type: ignore[union-attr]
        placed.details.payment.days  # type: ignore[union-attr]
    if isinstance(placed, m.PlaceErrorResponse) and isinstance(placed.error, m.PlaceErrorTooManyVariant):
        placed.error.too_many.least  # type: ignore[attr-defined]
    order.deliver_on = "2030-05-17"  # type: ignore[assignment]
    m.PaymentInvoice(type_="cheque", days=30)  # type: ignore[arg-type]
    m.OrdersFindBody(number=1)  # type: ignore[call-arg]

    stream(orders_track, client, m.OrdersFindBody(id=1))  # type: ignore[misc]
    for progress in stream(orders_track, client, m.OrdersTrackBody(id=1)):
        if not isinstance(progress, m.Status):
            progress.percnt  # type: ignore[attr-defined]
    for event in follow(events_order_placed, client):
        if not isinstance(event, m.Status | Missed):
            event.town  # type: ignore[attr-defined]
