//! Streams where none can be, and streams of what cannot be sent.

use nebula::prelude::*;

#[service(global)]
trait Places {
    #[api]
    async fn inside(&self) -> Vec<impl Stream<Item = u8>>;
    #[api]
    async fn two(&self, a: Incoming<u8>, b: Incoming<u8>);
    #[api]
    async fn nameless(&self) -> impl Stream;
    #[api]
    async fn borrowed(&self) -> impl Stream<Item = &str>;
    #[api(idle = "1s")]
    async fn plain(&self) -> u8;
    #[api(idle = "1s")]
    async fn aliased(&self) -> std::time::Duration;
    #[api(idle = 30)]
    async fn number(&self) -> impl Stream<Item = u8>;
    #[api]
    async fn perhaps(&self, said: Option<Incoming<u8>>);
}

#[service(transparent)]
trait Direct {
    #[api]
    async fn tail(&self) -> Result<impl Stream<Item = u8>, String>;
}

fn main() {}
