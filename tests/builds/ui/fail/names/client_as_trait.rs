use nebula::prelude::*;

#[service]
trait Users {
    #[api]
    async fn count(&self) -> u64;
}

fn takes(_: impl Users) {}

fn gives(users: UsersClient) {
    takes(users);
}

fn main() {}
