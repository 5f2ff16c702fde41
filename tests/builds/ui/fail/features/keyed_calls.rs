use nebula::Service;
use nebula::call::at_least;
use nebula::prelude::*;

#[service(global, keyed)]
trait Cart {
    #[api(idempotent)]
    async fn clear(&mut self);
}

struct ShoppingCart;

impl Cart for ShoppingCart {
    async fn clear(&mut self) {}
}

struct Other;

fn calls(node: &Node) {
    let carts = CartClient::new(node);
    let _ = carts.clear();
    let ada = carts.key("ada");
    let _ = ada.clear().all();
    let _ = ada.clear().first();
    let _ = ada.clear().quorum(at_least(2));
    let _ = ada.clear().hedge();
    let _ = ada.clear().to(node.id());
}

fn serves() {
    let _ = Node::builder("a").serve(ShoppingCart);
    let _ = Service::keyed(|_: String| async { Ok::<_, String>(Other) });
}

fn main() {}
