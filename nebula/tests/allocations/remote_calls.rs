//! A remote call allocates twice on its caller, and four times on its server.

use futures_util::future::join_all;
use macula::Transport;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use stats_alloc::Region;
use tokio::time::sleep;

use crate::ALLOCATOR;

const CALLERS: usize = 64;
const ROUNDS: usize = 20;

#[service(global)]
trait Store {
    #[api]
    async fn get(&self, key: u64) -> u64;
}

struct Database;

impl Store for Database {
    async fn get(&self, key: u64) -> u64 {
        tokio::task::yield_now().await;
        key
    }
}

#[test]
fn call_whose_handler_awaits_allocates_six_times() {
    test_support::isolate!();
    for transport in [Transport::Quic, Transport::Tcp] {
        check(transport);
    }
}

fn check(transport: Transport) {
    run(1, async |mut cluster| {
        let server = cluster.node("server").serve(Database).start().await;
        let caller = cluster.node("caller").with(|it| it.tcp_links(transport == Transport::Tcp));
        let caller = caller.start().await;
        cluster.settle().await;
        let store = StoreClient::new(&caller);
        let call = async |key| {
            for _ in 0..ROUNDS {
                assert_eq!(store.get(key).await.unwrap(), key);
            }
        };
        // The first calls open the link, and fill the caches and the task pool.
        for _ in 0..3 {
            sleep(ms(90)).await;
            join_all((0..CALLERS as u64).map(call)).await;
        }
        assert_eq!(caller.mesh().transport(&server.id()), Some(transport));
        let region = Region::new(ALLOCATOR);
        join_all((0..CALLERS as u64).map(call)).await;
        let allocations = region.change().allocations;
        // Rounding down omits the packets, which the calls share.
        assert!(allocations / (CALLERS * ROUNDS) <= 6, "{transport:?}: {allocations}");
    });
}
