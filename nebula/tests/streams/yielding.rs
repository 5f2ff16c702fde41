//! A sender whose items are always ready shares its thread with other tasks.

use std::sync::atomic::AtomicBool;

use super::*;

/// So few that they fit into one send buffer, and so backpressure causes no yield.
const ITEMS: usize = 5000;

#[service(global)]
trait Probes {
    #[api]
    async fn download(&self) -> impl Stream<Item = bool>;
    /// Returns the items.
    #[api]
    async fn upload(&self, items: Incoming<bool>) -> Vec<bool>;
}

struct Prober;

impl Probes for Prober {
    async fn download(&self) -> impl Stream<Item = bool> {
        probe()
    }

    async fn upload(&self, items: Incoming<bool>) -> Vec<bool> {
        items.collect().await
    }
}

/// Each item says whether a task has run that was spawned with the first item.
fn probe() -> impl Stream<Item = bool> + Send + 'static {
    let has_run = Arc::new(AtomicBool::new(false));
    stream::iter(0..ITEMS).map(move |index| {
        if index == 0 {
            let has_run = Arc::clone(&has_run);
            tokio::spawn(async move { has_run.store(true, SeqCst) });
        }
        has_run.load(SeqCst)
    })
}

#[tokio::test(start_paused = true)]
async fn sender_of_small_items_yields_before_its_buffer_is_full() {
    let mut cluster = Cluster::new(11);
    let _server = cluster.node("server").serve(Prober).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let probes = ProbesClient::new(&caller);

    let downloaded = all(probes.download().await.unwrap()).await.unwrap();
    assert_eq!((downloaded.len(), downloaded.last()), (ITEMS, Some(&true)));

    let uploaded = probes.upload(probe()).await.unwrap();
    assert_eq!((uploaded.len(), uploaded.last()), (ITEMS, Some(&true)));
}
