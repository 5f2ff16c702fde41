//! A cancellation reaches open streams, and never looks like the end of an input.

use std::assert_matches;

use tokio::sync::{mpsc, watch};

use super::bidirectional::channel;
use super::*;

#[service(global)]
trait Archive {
    #[api]
    async fn put(&self, in_task: bool, items: Incoming<u64>);
    #[api]
    async fn put_and_confirm(&self, in_task: bool, items: Incoming<u64>) -> impl Stream<Item = ()>;
    #[api]
    async fn follow(&self, ready: usize) -> impl Stream<Item = ()>;
}

/// Counts the complete inputs. Each reader and each open stream holds a receiver.
struct Commits(watch::Sender<usize>);

impl Archive for Commits {
    async fn put(&self, in_task: bool, mut items: Incoming<u64>) {
        let commits = self.0.clone();
        let read = async move {
            let _running = commits.subscribe();
            while let Ok(item) = items.try_next().await {
                if item.is_none() {
                    return commits.send_modify(|count| *count += 1);
                }
            }
        };
        if in_task { tokio::spawn(read).await.unwrap() } else { read.await }
    }

    async fn put_and_confirm(&self, in_task: bool, items: Incoming<u64>) -> impl Stream<Item = ()> {
        stream::once(self.put(in_task, items))
    }

    async fn follow(&self, ready: usize) -> impl Stream<Item = ()> {
        let running = self.0.subscribe();
        stream::iter(0..ready).chain(stream::pending()).map(move |_| drop(running.borrow()))
    }
}

#[service]
trait Parent {
    #[api(idempotent)]
    async fn hang(&self, cx: &Context);
}

struct Contexts(mpsc::Sender<Context>);

impl Parent for Contexts {
    async fn hang(&self, cx: &Context) {
        self.0.send(cx.clone()).await.unwrap();
        std::future::pending().await
    }
}

/// The context of a running handler, and its call, which is cancelled on drop.
async fn parent() -> (Context, impl Future) {
    let (sender, mut contexts) = channel();
    let mut call = Box::pin(async { ParentClient::local(Contexts(sender)).hang().await });
    assert!(timeout(SECOND / 100, &mut call).await.is_err());
    (contexts.next().await.unwrap(), call)
}

async fn start() -> (Cluster, [TestNode; 2], watch::Sender<usize>) {
    let commits = watch::Sender::new(0);
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").serve(Commits(commits.clone())).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    (cluster, [server, caller], commits)
}

#[derive(Clone, Copy)]
enum End {
    Complete,
    CallDropped,
    ParentCancelled,
}

async fn upload_from_channel(node: &TestNode, end: End, in_task: bool, is_bidirectional: bool) {
    let (cx, parent) = parent().await;
    let archive = ArchiveClient::new(node).within(&cx);
    let (sender, items) = channel::<u64>();
    sender.send(1).await.unwrap();
    let mut call = Box::pin(async {
        if is_bidirectional {
            all(archive.put_and_confirm(in_task, items).await?).await.map(drop)
        } else {
            archive.put(in_task, items).await
        }
    });
    assert!(timeout(SECOND / 10, &mut call).await.is_err());
    match end {
        End::Complete => {
            drop(sender);
            call.await.unwrap();
        }
        End::CallDropped => drop((call, sender)),
        End::ParentCancelled => {
            drop((parent, sender));
            // Other tasks may see the closed channel before the call sees the cancellation.
            sleep(SECOND / 10).await;
            let result = call.await;
            assert_matches!(result, Err(CallError::Cancelled(_)));
        }
    }
}

async fn assert_commits(end: End, expected: usize) {
    let (_cluster, nodes, commits) = start().await;
    for node in nodes.iter().rev() {
        for case in [(false, false), (false, true), (true, false), (true, true)] {
            upload_from_channel(node, end, case.0, case.1).await;
            timeout(SECOND, commits.closed()).await.unwrap();
            assert_eq!(commits.send_replace(0), expected, "{} {case:?}", node.name());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn closed_channel_completes_the_input() {
    assert_commits(End::Complete, 1).await;
}

#[tokio::test(start_paused = true)]
async fn channel_that_closes_with_its_dropped_call_aborts_the_input() {
    assert_commits(End::CallDropped, 0).await;
}

#[tokio::test(start_paused = true)]
async fn channel_that_closes_with_the_cancelled_parent_aborts_the_input() {
    assert_commits(End::ParentCancelled, 0).await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_parent_fails_an_open_stream_and_stops_its_handler() {
    let (_cluster, nodes, running) = start().await;
    for node in &nodes {
        for ready in [0, 100] {
            let (cx, parent) = parent().await;
            let items = ArchiveClient::new(node).within(&cx).follow(ready).await.unwrap();
            let slowly = items.then(|item| async {
                sleep(SECOND / 10).await;
                item
            });
            let reader = tokio::spawn(slowly.collect::<Vec<_>>());
            sleep(SECOND / 2).await;
            drop(parent);
            let error = timeout(SECOND, reader).await.unwrap().unwrap().pop().unwrap().unwrap_err();
            assert_matches!(error, CallError::Cancelled(_), "{error}");
            assert_eq!(error.executed(), Executed::Yes);
            timeout(SECOND, running.closed()).await.unwrap();
        }
    }
}
