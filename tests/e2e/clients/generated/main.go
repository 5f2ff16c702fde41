// Uses the example `gateway` with the Go client of openapi-generator.
package main

import (
	"context"
	"fmt"
	"os"

	shop "client"
)

func main() {
	config := shop.NewConfiguration()
	config.Servers = shop.ServerConfigurations{{URL: os.Args[1]}}
	orders, ctx := shop.NewAPIClient(config).OrdersAPI, context.Background()
	order := shop.OrderDraft{
		Customer:  shop.Customer{Name: "Ada", Address: shop.Address{Street: "1 Via Roma", City: "Turin"}},
		Lines:     []shop.Line{{Item: shop.TEA, Count: 2}},
		Payment:   shop.PaymentInvoiceAsPayment(&shop.PaymentInvoice{Type: "invoice", Days: 30}),
		DeliverOn: "2030-05-17",
	}
	placed, _, err := orders.OrdersPlace(ctx).OrdersPlaceRequest(shop.OrdersPlaceRequest{Order: order}).Execute()
	if err != nil {
		panic(err)
	}
	found, _, err := orders.OrdersFind(ctx).OrdersFindRequest(shop.OrdersFindRequest{Id: placed.Id}).Execute()
	if err != nil {
		panic(err)
	}
	fmt.Println("large id:", found.Id == placed.Id && found.Id > 1<<32)
	fmt.Printf("found: %d cents, in %d days\n", found.Cents, found.Details.Payment.PaymentInvoice.Days)

	order.Lines = []shop.Line{{Item: shop.CUP, Count: 500}}
	_, _, err = orders.OrdersPlace(ctx).OrdersPlaceRequest(shop.OrdersPlaceRequest{Order: order}).Execute()
	refused := err.(*shop.GenericOpenAPIError).Model().(shop.PlaceErrorResponse)
	fmt.Println("refused: at most", refused.Error.PlaceErrorTooManyVariant.TooMany.Most)
	_, _, err = orders.OrdersFind(ctx).OrdersFindRequest(shop.OrdersFindRequest{Id: 1<<53 - 1}).Execute()
	fmt.Println("missing:", err.(*shop.GenericOpenAPIError).Model().(shop.Status).Message)
}
