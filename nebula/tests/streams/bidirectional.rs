//! The input of a bidirectional stream flows, and counts as activity, whatever its output does.

use std::assert_matches;

use tokio::sync::mpsc;

use super::*;

#[service(global)]
trait Tally {
    /// Sends one item, after the whole input.
    #[api(idle = "3s")]
    async fn count(&self, items: Incoming<u64>) -> impl Stream<Item = usize>;
}

struct Counter;

impl Tally for Counter {
    async fn count(&self, items: Incoming<u64>) -> impl Stream<Item = usize> {
        stream::once(items.count())
    }
}

/// A server, and another node.
async fn start() -> (Cluster, [TestNode; 2]) {
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").serve(Counter).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    (cluster, [server, caller])
}

pub(super) fn channel<T>() -> (mpsc::Sender<T>, impl Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::channel(1);
    (sender, futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)))
}

/// Eight items in four seconds.
fn slow_input() -> impl Stream<Item = u64> {
    stream::iter(0..8).then(|item| async move {
        sleep(SECOND / 2).await;
        item
    })
}

#[tokio::test(start_paused = true)]
async fn input_can_be_written_before_the_output_is_read() {
    let (_cluster, [server, caller]) = start().await;
    for tally in [TallyClient::new(&caller), TallyClient::new(&server)] {
        let (sender, items) = channel::<u64>();
        let output = tally.count(items).await.unwrap();
        for item in 0..200 {
            timeout(SECOND, sender.send(item)).await.unwrap().unwrap();
        }
        drop(sender);
        assert_eq!(all(output).await.unwrap(), [200]);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_can_be_pipelined_and_dropping_the_output_cancels_the_handler() {
    let world = world().await;
    for (place, files) in world.clients.iter().filter(|(place, _)| *place != "no node") {
        let (sender, items) = channel::<Even>();
        let output = files.echo(items).await.unwrap();
        for item in 0..60 {
            timeout(SECOND, sender.send(Even(2 * item))).await.expect(place).unwrap();
        }
        let echoed: Vec<_> = output.take(60).map(Result::unwrap).collect().await;
        assert!(echoed.into_iter().eq((0..120).step_by(2)), "{place}");
        world.idle().await;
        timeout(SECOND, sender.closed()).await.expect(place);
    }
}

#[tokio::test(start_paused = true)]
async fn local_handler_is_spawned_without_the_task_locals_of_its_caller() {
    tokio::task_local!(static CALLER: ());
    let (_cluster, [server, _]) = start().await;
    let items = slow_input().filter(|_| std::future::ready(CALLER.try_with(|()| ()).is_ok()));
    let call = async { all(TallyClient::new(&server).count(items).idle(60 * SECOND).await?).await };
    assert_eq!(CALLER.scope((), call).await.unwrap(), [0]);
}

#[tokio::test(start_paused = true)]
async fn input_restarts_the_idle_timeout() {
    let (_cluster, nodes) = start().await;
    for node in &nodes {
        let began = Instant::now();
        let output = TallyClient::new(node).count(slow_input().chain(stream::pending())).await;
        assert_matches!(all(output.unwrap()).await, Err(CallError::Deadline(_)));
        assert_eq!(began.elapsed().as_secs(), 7, "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_a_stream_whose_input_flows() {
    for caller in 0..2 {
        let (_cluster, nodes) = start().await;
        let tally = TallyClient::new(&nodes[caller]);
        let output = tally.count(slow_input()).idle(60 * SECOND).await.unwrap();
        let (counts, stopped) = tokio::join!(all(output), nodes[0].shutdown());
        assert_eq!(counts.unwrap(), [8]);
        stopped.unwrap();
    }
}
