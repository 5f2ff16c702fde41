use nebula::prelude::*;

#[service]
pub trait Users {
    #[api(idempotent)]
    async fn find(&self, id: u64) -> u64;
    #[api]
    async fn store(&self, id: u64) -> u64;
}

async fn calls(users: UsersClient) {
    let _ = users.find(1).hedge().await;
    let _ = users.store(1).hedge().await;
}

fn main() {}
