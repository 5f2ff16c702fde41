#![deny(warnings)]

use nebula::prelude::*;

#[service]
pub trait Users {
    #[api]
    async fn find(&self, id: u64) -> u64;
    async fn rename(&self, cx: &Context, id: u64, name: String) -> bool;
    fn inherent(&self);
    fn extended(&self);
}

#[service(keyed)]
trait Cart {
    #[api]
    async fn add(&mut self, item: u64);
    async fn clear(&mut self);
}

async fn rename(users: UsersClient) -> nebula::Result<bool> {
    Ok(users.rename(1, "Ada".into()).on(sel!(&db)).await?)
}

async fn clear(carts: CartClient) {
    carts.key("ada").clear().await.unwrap();
}

// The client's own methods of these names cause no error.
impl UsersClient {
    fn inherent(&self) {}
}

trait Extension {
    fn extended(&self) {}
}

impl Extension for UsersClient {}

fn own_methods(users: &UsersClient) {
    users.inherent();
    users.extended();
}

fn main() {}
