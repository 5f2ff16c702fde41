//! Work that a node has admitted can use the node's services and actors while it shuts down.

use nebula::keyed::LeaveReason;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::testing::{Cluster, TestNode, ms};
use nebula::{Service, event};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

#[service]
trait Store {
    #[api(max_concurrent = 1)]
    async fn save(&self, what: String);
}

struct Disk(mpsc::UnboundedSender<String>);

impl Store for Disk {
    async fn save(&self, what: String) {
        sleep(ms(100)).await;
        self.0.send(what).unwrap();
    }
}

#[service(global, keyed)]
trait Doc {
    #[api]
    async fn edit(&mut self, next: Option<String>);
}

struct Document(Node);

impl Doc for Document {
    async fn edit(&mut self, next: Option<String>) {
        sleep(ms(500)).await;
        match next {
            Some(next) => DocClient::new(&self.0).key(next).edit(None).await.unwrap(),
            None => StoreClient::new(&self.0).save("work".into()).await.unwrap(),
        }
    }

    async fn on_leave(&mut self, _: LeaveReason) {
        // As with a write-behind task, the call is not nested.
        let store = StoreClient::new(&self.0);
        tokio::spawn(async move { store.save("on_leave".into()).await }).await.unwrap().unwrap();
    }
}

#[service(global)]
trait Front {
    #[api(timeout = "1m")]
    async fn work(&self, millis: u64);
}

#[derive(Clone)]
struct App {
    node: Node,
    has_actors: bool,
}

impl Front for App {
    async fn work(&self, millis: u64) {
        sleep(ms(millis)).await;
        if self.has_actors {
            DocClient::new(&self.node).key("a").edit(Some("b".into())).await.unwrap();
        } else {
            StoreClient::new(&self.node).save("work".into()).cast().await.unwrap();
        }
    }
}

#[event]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Uploaded {
    millis: u64,
}

async fn start(
    cluster: &mut Cluster,
    has_actors: bool,
) -> (TestNode, mpsc::UnboundedReceiver<String>) {
    let (sender, saved) = mpsc::unbounded_channel();
    let node = cluster.node("app").serve(Disk(sender)).on_start(move |node| async move {
        let app = App { node: node.clone(), has_actors };
        node.serve(app.clone()).await?;
        if has_actors {
            let host = node.clone();
            let load = move |_: String| std::future::ready(Ok::<_, String>(Document(host.clone())));
            node.serve(Service::keyed(load)).await?;
        }
        let handle = move |event: Received<Uploaded>| {
            let app = app.clone();
            async move { app.work(event.millis).await }
        };
        node.subscribe::<Uploaded>().group("workers").each(handle).await?;
        Ok(())
    });
    // The services of `on_start` must survive a restart.
    let node = node.start().await;
    cluster.shutdown(&node).await.unwrap();
    let node = cluster.restart(&node).await;
    cluster.settle().await;
    (node, saved)
}

#[tokio::test(start_paused = true)]
async fn handlers_and_group_workers_make_nested_calls_but_new_calls_are_rejected() {
    for has_actors in [false, true] {
        let mut cluster = Cluster::new(1);
        let web = cluster.node("web").start().await;
        let (app, mut saved) = start(&mut cluster, has_actors).await;
        let front = FrontClient::new(&web);
        web.publish(Uploaded { millis: 3000 }).await.unwrap();
        let shutdown = async {
            sleep(ms(300)).await;
            cluster.shutdown(&app).await.unwrap();
        };
        let late = async {
            sleep(ms(400)).await;
            let local = StoreClient::new(&app).save("late".into()).no_wait().await.unwrap_err();
            let remote = front.work(0).no_wait().await.unwrap_err();
            assert_eq!([local.executed(), remote.executed()], [Executed::No; 2]);
        };
        let started = Instant::now();
        let (first, second, (), ()) =
            tokio::join!(front.work(1000), front.work(1000), shutdown, late);
        assert_eq!([first, second], [Ok(()), Ok(())]);
        assert!(started.elapsed() < ms(7000), "{:?}", started.elapsed());
        let saved = Vec::from_iter(std::iter::from_fn(|| saved.try_recv().ok()));
        assert_eq!(saved[..3], ["work"; 3]);
        assert_eq!(saved[3..], ["on_leave"].repeat(2 * usize::from(has_actors)));
    }
}

#[tokio::test(start_paused = true)]
async fn hung_handler_does_not_keep_actors_from_saving() {
    let mut cluster = Cluster::new(1);
    let (app, mut saved) = start(&mut cluster, true).await;
    DocClient::new(&app).key("a").edit(None).await.unwrap();
    FrontClient::new(&app).work(50_000).cast().await.unwrap();
    let saved_early = async {
        sleep(ms(6000)).await;
        Vec::from_iter(std::iter::from_fn(|| saved.try_recv().ok()))
    };
    let (stopped, saved) = tokio::join!(cluster.shutdown(&app), saved_early);
    assert!(stopped.is_err());
    assert_eq!(saved, ["work", "on_leave"]);
}

struct SlowToLeave;

impl Doc for SlowToLeave {
    async fn edit(&mut self, _: Option<String>) {}

    async fn on_leave(&mut self, _: LeaveReason) {
        sleep(ms(2000)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn resumed_service_answers_while_its_old_actors_are_still_deactivating() {
    let node = Cluster::new(1).node("a").start().await;
    let service =
        node.serve(Service::keyed(async |_: String| Ok::<_, String>(SlowToLeave))).await.unwrap();
    let docs = DocClient::new(&node);
    for key in 0..1500 {
        docs.key(key).edit(None).await.unwrap();
    }
    service.pause("backup").await.unwrap();
    sleep(ms(1000)).await;
    service.activate("done").await.unwrap();
    docs.key(1499).edit(None).await.unwrap();
}
