//! Uses each new feature of the protocol on the server's nodes, and panics if one fails.

use std::fs;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use macula::Transport;
use nebula::diagnostics::FailureCause;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::{NodeBuilder, Priority};
use nebula_federation::Bridge;
use nebula_jobs::Jobs;
use nebula_jobs::admin::{self, Change, JobState};
use released_c0a4ff2c::{
    FleetClient, Level, Log, PATIENCE, RoomClient, Samples, TasksClient, Worker, rooms, until,
    wait_for_outcome,
};
use tokio::time::timeout;

use crate::{Contact, ControlClient, HITS, HQ, builder, importer, secrets, shop_member};

/// A later version of the contract, whose type has one more field.
mod later {
    use nebula::prelude::*;

    #[derive(serde::Deserialize, serde::Serialize)]
    pub struct Item {
        pub price: Option<u32>,
        pub name: String,
        pub labels: Vec<String>,
    }

    #[service(global, timeout = "60s")]
    pub trait Fleet {
        #[api]
        async fn item(&self, name: String, labels: Option<Vec<String>>) -> Item;
    }
}

/// A node of the main cluster. It is in phase 2 of a secret rotation, and the server in phase 1.
fn member(contact: &Contact, name: &str) -> NodeBuilder {
    let [old_secret, new_secret] = secrets();
    builder(HQ, name).cookie(new_secret).accept_cookie(old_secret).seed(&contact.hq)
}

pub async fn run(contact: &Contact) -> nebula::Result<()> {
    let samples = Samples::copy();
    let node = member(contact, "client").identity(samples.path("client.key")).start().await?;
    until("both applications", async || node.nodes().serving("Fleet").count() == 2).await;

    // `history()` would call the server. The file shows what the node has fetched by itself.
    let names_lost_node = |file: Vec<u8>| String::from_utf8_lossy(&file).contains("lost-1");
    let departures = samples.path("client.key.departures");
    until("the departures", async || fs::read(&departures).is_ok_and(names_lost_node)).await;
    assert!(node.cluster().forget("lost-1").await);

    calls(&node).await;
    link(&node, "app-1", Transport::Unix).await;
    actors(&node).await;
    writer_ids(&node, contact).await;
    jobs(&node, contact).await;
    reports(&node).await;
    certificates(&samples, contact).await;
    bridges(&node, &samples, contact).await;
    node.shutdown().await
}

async fn calls(node: &Node) {
    let fleet = FleetClient::new(node);
    let gauge = || node.nodes().by_name("app-1")?.gauge("free");
    until("the gauge", async || gauge() == Some(9.0)).await;
    assert_eq!(fleet.is_urgent().priority(Priority::High).await, Ok(true));
    assert_eq!(fleet.item("tea", Some(&["green"])).await.unwrap().labels, ["green"]);
    let error = fleet.open().await.unwrap_err().into_app();
    assert_eq!(format!("{error:#}"), "cannot open: no file");
}

/// Keeps a link busy with fragmented bodies and items, until both nodes report it.
async fn link(node: &Node, server: &str, transport: Transport) {
    let fleet = FleetClient::new(node);
    let id = node.nodes().by_name(server).unwrap().id();
    let body = Bytes::from_iter((0..300_000).map(|n| (n % 251) as u8));
    let has_used_link = async || {
        let was_linked = node.mesh().transport(&id) == Some(transport);
        assert!(fleet.echo(body.clone()).to(id).await.unwrap() == body);
        let chunks = vec![body.clone(); 3];
        let echoes = fleet.echo_all(stream::iter(chunks.clone())).to(id).await.unwrap();
        assert!(echoes.map(Result::unwrap).collect::<Vec<_>>().await == chunks);
        let info = node.nodes().get(id).unwrap();
        let expected = if transport == Transport::Tcp { (1, 0) } else { (0, 1) };
        was_linked && info.runtime().is_some_and(|it| (it.tcp_links, it.unix_links) == expected)
    };
    until(transport.name(), has_used_link).await;
}

async fn actors(node: &Node) {
    let client = RoomClient::new(node);
    let error = client.key("broken").locate().await.unwrap_err();
    assert!(matches!(error, CallError::NoProvider(_)), "{error:?}");
    assert!(error.to_string().contains("the database is down"), "{error}");
    for key in 0..40 {
        assert_eq!(client.key(key).locate().await.unwrap().1, "app-1");
    }
    // The server activates the actors that move here, although they get no call.
    let activated = Log::default();
    node.serve(rooms(&activated)).await.unwrap();
    until("an activation", async || !activated.lines().is_empty()).await;
}

/// The server's replica is the oldest, so it lends, accepts and reclaims the ids.
async fn writer_ids(node: &Node, contact: &Contact) {
    let hits = node.shared(HITS);
    for total in 2..=3 {
        let writer = member(contact, &format!("writer-{total}")).start().await.unwrap();
        writer.shared(HITS).add(1).unwrap();
        until("the update", async || hits.get() == total).await;
        writer.shutdown().await.unwrap();
        until("the departure", async || node.nodes().get(writer.id()).is_none()).await;
    }
    // The id of a failed handover would be abandoned.
    assert_eq!(node.reclaim_writer_ids().await.unwrap(), 0);
}

/// The server has created the table and is the runner. The producer and the handler are here.
async fn jobs(node: &Node, contact: &Contact) {
    let worker = Worker::default();
    node.serve(worker.clone()).await.unwrap();
    let jobs = Jobs::connect(node, &contact.database).await.unwrap();
    let runner = admin::queues(node)[0].client(node).unwrap();
    let tasks = TasksClient::new(node);

    assert_eq!(runner.set_paused("Tasks.run".into(), true).await, Ok(true));
    let batch = ["discard", "snooze", "hang"].map(|it| jobs.add(tasks.run(it)).unique(it));
    let ids = jobs.add_all(batch).await.unwrap();
    jobs.cron("often", "* * * * * *", "Europe/Berlin", tasks.export()).await.unwrap();
    until("two cron runs", async || worker.log.lines().len() >= 2).await;
    assert!(worker.log.lines().iter().all(|line| line == "export"));
    assert_eq!(jobs.remove_recurring("often").await, Ok(true));
    assert_eq!(runner.paused().await.unwrap(), ["Tasks.run"]);
    assert!(runner.counts().await.unwrap().iter().any(|count| count.is_paused));

    assert_eq!(jobs.resume("Tasks.run").await, Ok(true));
    wait_for_outcome(&jobs, ids[0], "discarded", JobState::Failed).await;
    wait_for_outcome(&jobs, ids[1], "snoozed", JobState::Scheduled).await;
    worker.log.wait_for("hang 1/20").await;
    assert_eq!(runner.change(Change::Cancel, vec![ids[2]]).await, Ok(vec![ids[2]]));
    wait_for_outcome(&jobs, ids[2], "cancelled", JobState::Failed).await;
    until("a healthy runner", async || runner.problems().await.unwrap().is_empty()).await;
}

async fn reports(node: &Node) {
    let id = node.nodes().by_name("app-1").unwrap().id();
    let on = sel!(&canary);
    let view = node.cluster().route_view(id, "Fleet", "revision", Some(&on)).await.unwrap();
    assert_eq!(Vec::from_iter(view.candidates.iter().map(|it| &it.name)), ["app-2"]);

    let report = async || node.cluster().report(id).await.unwrap();
    let trust = report().await.trust.unwrap();
    assert_eq!(trust.accepted_cookie.unwrap(), node.mesh().trust_status().cookie.unwrap());
    let has_errors = async || {
        ControlClient::new(node).make_failing_call().await.unwrap();
        let report = report().await;
        let mut symptoms = report.outgoing.iter().filter_map(|it| it.last_error.as_ref());
        symptoms.any(|it| it.cause == FailureCause::MethodError)
            && report.methods.iter().any(|it| it.method == "open" && it.errors > 0)
    };
    until("the errors", has_errors).await;
}

async fn certificates(samples: &Samples, contact: &Contact) {
    let join = async |name, certs| {
        let node = samples.node(name, certs).seed(&contact.certified).start().await.unwrap();
        node.wait_for_services(["Fleet", "Tasks"], PATIENCE).await.unwrap();
        node
    };
    let ops = join("ops", "ops").await;
    link(&ops, "app-3", Transport::Tcp).await;

    let leaf = join("till-7", "till").await;
    let fleet = FleetClient::new(&leaf);
    assert_eq!(fleet.revision().await, Ok(7));
    assert!(matches!(TasksClient::new(&leaf).export().await, Err(CallError::Denied(_))));

    // The admin renews its certificate and revokes the old one, so a stream survives only if the
    // server has accepted the new proof on the open connection.
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let input = stream::poll_fn(move |cx| receiver.poll_recv(cx));
    let mut echoes = FleetClient::new(&ops).echo_all(input).await.unwrap();
    let issued = samples.certificate("ops").issued;
    for file in ["tls.crt", "tls.key"] {
        fs::copy(samples.certs("ops-renewed").join(file), samples.certs("ops").join(file)).unwrap();
    }
    let is_renewed = async || ops.mesh().trust_status().certificate.unwrap().issued > issued;
    until("the renewal", is_renewed).await;
    ops.mesh().revoke("ops", issued).unwrap();
    ops.mesh().revoke("till-7", samples.certificate("till").issued).unwrap();
    let server = ops.nodes().by_name("app-3").unwrap().id();
    let status = async || ops.cluster().report(server).await.unwrap().trust.unwrap();
    until("the revocations", async || status().await.revocations == 2).await;
    assert_eq!(status().await.revocations_hash, ops.mesh().trust_status().revocations_hash);
    let call = || fleet.revision().timeout(PATIENCE / 30).no_wait();
    until("the rejection of the leaf", async || call().await.is_err()).await;
    sender.send(Bytes::from("alive")).unwrap();
    assert_eq!(echoes.next().await, Some(Ok("alive".into())));
    drop((sender, echoes));
    leaf.shutdown().await.unwrap();
    ops.shutdown().await.unwrap();
}

/// The releases alternate along the path: the till, the importer, the exporter and the application.
async fn bridges(node: &Node, samples: &Samples, contact: &Contact) {
    let start_exporter = async |name| {
        let outer = samples.node(name, "hq").seed(&contact.world);
        let bridge = Bridge::builder("hq", member(contact, name), outer).full_mesh(false);
        let bridge = bridge.export_to("sh*", ["Fleet"]).export_events_to("shop", ["Level"]);
        bridge.start().await.unwrap()
    };
    let first_exporter = start_exporter("hq-1").await;
    let till = shop_member("till").seed(&contact.shop).start().await.unwrap();
    till.wait_for_services(["Fleet@hq"], PATIENCE).await.unwrap();

    let replies = FleetClient::named(&till, "Fleet@*").unwrap().revision().all().await.unwrap();
    assert_eq!(Vec::from_iter(replies.iter().map(|it| it.node.cluster())), [Some("hq")]);
    assert!(replies.all_ok());
    let later = later::FleetClient::named(&till, "Fleet@hq").unwrap().version("^1.4").unwrap();
    let item = later.item("tea".into(), None).await.unwrap();
    assert_eq!((&*item.name, item.price), ("tea", None));

    let worker = Log::default();
    let log = worker.clone();
    let handle = move |level: Received<Level>| {
        log.add(Received::cluster(&level).unwrap_or("local"));
        std::future::ready(())
    };
    till.subscribe::<Level>().group("audit").each(handle).await.unwrap();
    let control = ControlClient::new(node);
    let mut levels = till.subscribe::<Level>().await.unwrap();
    let mut publish_and_receive = async |litres| {
        control.publish(litres).await.unwrap();
        let level = timeout(PATIENCE, levels.next()).await.unwrap().unwrap().unwrap();
        assert_eq!((level.litres, Received::cluster(&level)), (litres, Some("hq")));
    };
    publish_and_receive(1).await;

    // The import resumes in the log of another exporter, and then on another importer.
    let exporter = start_exporter("hq-2").await;
    publish_and_receive(2).await;
    worker.wait_for("hq").await;
    first_exporter.shutdown().await.unwrap();
    publish_and_receive(3).await;
    let importer = importer(samples, "shop-2", Some(contact)).start().await.unwrap();
    till.wait_for_nodes(3, PATIENCE).await.unwrap();
    control.stop_importer().await.unwrap();
    publish_and_receive(4).await;

    importer.shutdown().await.unwrap();
    exporter.shutdown().await.unwrap();
    till.shutdown().await.unwrap();
}
