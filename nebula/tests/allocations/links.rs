//! Measures the memory of remote calls with large `Bytes`, and what a link leaves behind.

use std::time::Duration;

use bytes::Bytes;
use macula::Transport;
use nebula::Service;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use stats_alloc::Region;
use tokio::time::sleep;

use crate::ALLOCATOR;

const SECOND: Duration = Duration::from_secs(1);

/// Returns byte strings.
#[service(global)]
pub(crate) trait Mirror {
    /// Returns its argument. The caller keeps the arguments for a retry.
    #[api(idempotent)]
    async fn echo(&self, file: Bytes) -> Bytes;
    /// Returns its argument.
    #[api]
    async fn echo_vec(&self, file: Vec<u8>) -> Vec<u8>;
    /// Returns the longer file as the value, or as the error if `fails` is set.
    #[api]
    async fn longer(&self, a: Bytes, fails: bool, b: Bytes) -> Result<Bytes, Bytes>;
}

/// Stores one byte string per key.
#[service(global, keyed)]
pub(crate) trait Slot {
    /// Returns the previous content.
    #[api]
    async fn replace(&mut self, file: Bytes) -> Bytes;
}

struct Glass;

impl Mirror for Glass {
    async fn echo(&self, file: Bytes) -> Bytes {
        file
    }

    async fn echo_vec(&self, file: Vec<u8>) -> Vec<u8> {
        file
    }

    async fn longer(&self, a: Bytes, fails: bool, b: Bytes) -> Result<Bytes, Bytes> {
        sleep(SECOND / 1000).await;
        let longer = if a.len() > b.len() { a } else { b };
        if fails { Err(longer) } else { Ok(longer) }
    }
}

struct Content(Bytes);

impl Slot for Content {
    async fn replace(&mut self, file: Bytes) -> Bytes {
        std::mem::replace(&mut self.0, file)
    }
}

fn file(length: usize) -> Bytes {
    Vec::from_iter(0..251).repeat(length / 251).into()
}

/// Starts a server, and a client whose calls have moved to this transport.
async fn two_on(transport: Transport) -> (Cluster, TestNode, TestNode) {
    let mut cluster = Cluster::new(1);
    let slots = Service::keyed(async |_: String| Ok::<_, nebula::Error>(Content(Bytes::new())));
    let server = cluster.node("server").serve(Glass).start().await;
    server.serve(slots).await.unwrap();
    let client = cluster.node("client").with(|node| node.tcp_links(transport == Transport::Tcp));
    let client = client.start().await;
    cluster.settle().await;
    MirrorClient::new(&client).echo(file(300_000)).await.unwrap();
    sleep(SECOND / 2).await;
    assert_eq!(client.mesh().transport(&server.id()), Some(transport));
    (cluster, server, client)
}

/// Returns the bytes that both nodes allocate for a call that must return `file`, in multiples of
/// its length.
async fn copies<T: AsRef<[u8]>>(file: &[u8], call: impl Future<Output = T>) -> f64 {
    let region = Region::new(ALLOCATOR);
    assert!(call.await.as_ref() == file);
    region.change().bytes_allocated as f64 / file.len() as f64
}

#[tokio::test(start_paused = true)]
async fn large_bytes_are_neither_copied_into_a_message_nor_out_of_it() {
    test_support::isolate!();
    let (_cluster, _server, client) = two_on(Transport::Tcp).await;
    let (mirror, slot) = (MirrorClient::new(&client), SlotClient::new(&client).key("a"));
    let (large, small) = (file(4 << 20), file(20_000));
    slot.replace(large.clone()).await.unwrap();
    // A `Vec<u8>` has the same cost in TLS, and is copied into and out of both messages.
    let owned = large.to_vec();
    let with_vec = copies(&large, async { mirror.echo_vec(owned).await.unwrap() }).await;
    let value = async { mirror.longer(small.clone(), false, large.clone()).await.unwrap() };
    let error = async {
        match mirror.longer(large.clone(), true, small.clone()).await {
            Err(CallError::App(file)) => file,
            _ => panic!("expected an application error"),
        }
    };
    let with_bytes = [
        copies(&large, async { mirror.echo(large.clone()).await.unwrap() }).await,
        copies(&large, async { slot.replace(large.clone()).await.unwrap() }).await,
        copies(&large, value).await,
        copies(&large, error).await,
    ];
    println!("copies of a Vec: {with_vec:.2}; of Bytes: {with_bytes:.2?}");
    assert!(with_bytes.iter().all(|copies| with_vec - copies > 3.5));
}

/// Returns the heap growth in bytes after a burst of large calls and a minute without calls, and
/// the bytes that both nodes send in the following minute.
async fn idle_after_burst(transport: Transport) -> (isize, u64) {
    let region = Region::new(ALLOCATOR);
    let (cluster, server, client) = two_on(transport).await;
    let mirror = MirrorClient::new(&client);
    let call = async |length| mirror.echo(file(length)).await.unwrap();
    futures_util::future::join_all([60_000, 90_000, 200_000].repeat(8).into_iter().map(call)).await;
    sleep(60 * SECOND).await;
    assert_eq!(client.mesh().transport(&server.id()), Some(Transport::Quic));
    let (heap, sent) = (region.change(), cluster.network().sent().bytes);
    sleep(60 * SECOND).await;
    let sent = cluster.network().sent().bytes - sent;
    (heap.bytes_allocated as isize - heap.bytes_deallocated as isize, sent)
}

#[tokio::test(start_paused = true)]
async fn idle_nodes_use_no_more_memory_or_traffic_after_a_link() {
    test_support::isolate!();
    // The first cluster also initializes process-wide state.
    idle_after_burst(Transport::Tcp).await;
    let mut measured = Vec::new();
    for transport in [Transport::Quic, Transport::Tcp] {
        // The previous cluster's tasks exit.
        sleep(60 * SECOND).await;
        measured.push(idle_after_burst(transport).await);
    }
    let [(quic_heap, quic_sent), (heap, sent)] = measured[..] else { unreachable!() };
    println!("heap: {heap} B, QUIC only {quic_heap} B; sent: {sent} B, QUIC only {quic_sent} B");
    // The smallest buffer of a link has 128 KiB.
    assert!(heap < quic_heap + (32 << 10), "{heap}, with QUIC only {quic_heap}");
    assert!(sent < quic_sent * 11 / 10, "{sent}, with QUIC only {quic_sent}");
}
