use nebula::prelude::*;

#[service]
trait Users {
    #[api]
    async fn count(&self) -> u64;
}

fn spawn(_: impl Future) {}

fn calls(users: UsersClient) {
    spawn(users.count());
    spawn(users.count().all());
}

fn main() {}
