//! Items that cannot be sent.

use nebula::prelude::*;

struct Secret;
struct Password;

#[service(global)]
trait Secrets {
    #[api]
    async fn tail(&self) -> impl Stream<Item = Secret>;
    #[api]
    async fn write(&self, secrets: Incoming<Password>) -> u64;
}

fn main() {}
