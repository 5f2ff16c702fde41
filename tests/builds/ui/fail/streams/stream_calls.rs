//! Calls of methods with streams that are no calls to one node, or send other items.

use nebula::prelude::*;
use nebula::stream;

#[service(global)]
trait Lines {
    #[api(idempotent)]
    async fn tail(&self) -> impl Stream<Item = u64>;
    #[api]
    async fn write(&self, lines: Incoming<u64>) -> u64;
}

async fn calls(lines: LinesClient) {
    let _ = lines.tail().hedge();
    let _ = lines.tail().all();
    let _ = lines.write(stream::iter([1])).quorum(majority());
    let _ = lines.write(stream::iter(["one"]));
    let _ = lines.write(vec![1]);
}

fn main() {}
