//! The nodes that the client and `cli.sh` talk to.

use nebula::Service;
use nebula::prelude::*;
use nebula_federation::Bridge;
use nebula_jobs::Jobs;
use released_c0a4ff2c::{
    App, CENTURY, FleetClient, Level, Log, Postgres, Samples, TasksClient, Worker, rooms, until,
};
use tokio::sync::Mutex;

use crate::{Contact, Control, HITS, HQ, builder, importer, secrets};

struct Controller {
    node: Node,
    importer: Mutex<Option<Bridge>>,
}

impl Control for Controller {
    async fn publish(&self, litres: u32) {
        let level = Level { tank: "north".into(), litres };
        self.node.publish(level).at_least(1).acknowledged().await.unwrap();
    }

    async fn make_failing_call(&self) {
        FleetClient::new(&self.node).open().to(self.node.id()).await.unwrap_err();
    }

    async fn stop_importer(&self) {
        let importer = self.importer.lock().await.take();
        importer.unwrap().shutdown().await.unwrap();
    }
}

pub async fn run() -> nebula::Result<()> {
    let samples = Samples::copy();
    let postgres = Postgres::start();
    let [old_secret, new_secret] = secrets();
    let member = |name| builder(HQ, name).cookie(&old_secret).accept_cookie(&new_secret);

    let app = member("app-1").serve(App(7)).serve(rooms(&Log::default())).start().await?;
    app.gauge("free")?.set(9.0);
    app.shared(HITS).add(1)?;
    let seed = app.local_addr().to_string();
    let canary = member("app-2").tag("canary").seed(&seed).serve(App(0)).start().await?;

    let lost = member("lost-1").seed(&seed).serve(Worker::default()).start().await?;
    let lists_lost = |node: &Node| !node.cluster().instances("Tasks").is_empty();
    until("the join", async || lists_lost(&app) && lists_lost(&canary)).await;
    lost.mesh().abort();
    until("the loss", async || !lists_lost(&app) && !lists_lost(&canary)).await;

    let jobs = Jobs::connect(&app, postgres.url()).await?;
    jobs.add(TasksClient::new(&app).run("later")).after(CENTURY).await?;
    jobs.run().await?;

    let certified = samples.node("app-3", "app").unix_links(false).serve(Worker::default());
    let certified = certified.serve(Service::new(App(7)).open_to_leaves()).start().await?;
    let importer = importer(&samples, "shop-1", None).start().await?;
    let contact = Contact {
        hq: seed,
        certified: certified.local_addr().to_string(),
        shop: importer.inner().local_addr().to_string(),
        world: importer.outer().local_addr().to_string(),
        database: postgres.url(),
    };
    app.serve(Controller { node: app.clone(), importer: Mutex::new(Some(importer)) }).await?;

    println!("at {}", serde_json::to_string(&contact).unwrap());
    app.run_until_signal().await?;
    canary.shutdown().await?;
    certified.shutdown().await
}
