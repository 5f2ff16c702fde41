use nebula::prelude::*;

#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct Failure;

#[derive(Debug, thiserror::Error)]
#[error("without serde")]
pub struct Foreign;

#[service(transparent)]
pub trait Users {
    #[api]
    async fn find(&self, id: u64) -> Result<u64, Failure>;
    #[api]
    async fn count(&self) -> Result<u64, Foreign>;
}

fn main() {}
