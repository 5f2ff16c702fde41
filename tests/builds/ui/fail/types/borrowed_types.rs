use nebula::prelude::*;

#[derive(serde::Deserialize, serde::Serialize)]
pub struct Query<'a>(&'a str);

#[service]
trait Users {
    #[api]
    async fn fill(&self, buffer: &mut [u8]) -> u64;
    #[api]
    async fn forever(&self, name: &'static str) -> u64;
    #[api]
    async fn deep(&self, table: &[&[&std::path::Path]]) -> u64;
    #[api]
    async fn fields(&self, query: Query<'_>) -> u64;
    #[api]
    async fn object(&self, name: &dyn std::fmt::Display) -> u64;
}

async fn calls_add_no_errors(users: UsersClient) -> nebula::Result<u64> {
    Ok(users.fill(&mut [0]).timeout(std::time::Duration::MAX).await? + users.forever("a").await?)
}

fn main() {}
