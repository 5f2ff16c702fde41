use nebula::prelude::*;

#[service]
trait Users {
    type Id;
    #[api]
    async fn find(&self, id: Self::Id) -> u64;
}

#[service(transparent, types = "Key = u64")]
trait Books {
    type Connection;
    const LIMIT: usize;
    #[api]
    async fn count(&self) -> nebula::Result<u64>;
}

fn main() {}
