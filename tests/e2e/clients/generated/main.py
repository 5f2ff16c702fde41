"""Uses the example `gateway` with the Python client of openapi-generator."""

import sys
from datetime import date

import openapi_client as shop
from openapi_client.exceptions import NotFoundException, UnprocessableEntityException

orders = shop.OrdersApi(shop.ApiClient(shop.Configuration(host=sys.argv[1])))
order = shop.NewOrder(
    customer=shop.Customer(name="Ada", address=shop.Address(street="1 Via Roma", city="Turin")),
    lines=[shop.Line(item=shop.Item.TEA, count=2)],
    payment=shop.Payment(shop.PaymentInvoice(type="invoice", days=30)),
    deliverOn=date(2030, 5, 17),
)
placed = orders.orders_place(shop.OrdersPlaceRequest(order=order))
found = orders.orders_find(shop.OrdersFindRequest(id=placed.id))
print(f"large id: {str(found.id == placed.id > 2**32).lower()}")
print(f"found: {found.cents} cents, in {found.details.payment.actual_instance.days} days")

order.lines = [shop.Line(item=shop.Item.CUP, count=500)]
try:
    orders.orders_place(shop.OrdersPlaceRequest(order=order))
except UnprocessableEntityException as refused:
    print(f"refused: at most {refused.data.error.actual_instance.too_many.most}")
try:
    orders.orders_find(shop.OrdersFindRequest(id=2**53 - 1))
except NotFoundException as missing:
    print(f"missing: {missing.data.message}")
