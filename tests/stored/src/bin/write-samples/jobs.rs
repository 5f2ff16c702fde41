//! A dump of a jobs table with each kind of pending job.

use std::time::UNIX_EPOCH;

use nebula::prelude::*;
use nebula::testing::TestRealm;
use nebula_jobs::admin::JobState;
use nebula_jobs::{Jobs, Priority};
use stored::shop::{CartClient, MailClient, Office, letter};
use stored::{CENTURY, HOUR, Samples, until};
use test_support::postgres::Postgres;

pub(crate) async fn write(files: &Samples) {
    let postgres = Postgres::for_test();
    let url = postgres.database("shop");
    let office = Office { is_closed: true, ..Office::default() };
    let node = TestRealm::new().node("web").serve(office).start().await.unwrap();
    let jobs = Jobs::connect(&node, &url).first_pause(HOUR).await.unwrap();
    let (mail, cart) = (MailClient::new(&node), CartClient::new(&node).key("ada"));
    let send = |to: &str| mail.send(to.into(), letter());

    // Only the first job has had an attempt.
    let runner = jobs.run().await.unwrap();
    let id = jobs.add(send("retried")).await.unwrap();
    let is_retrying =
        async || jobs.show(id).await.unwrap().unwrap().job.state == JobState::Retrying;
    until("the first attempt", is_retrying).await;
    runner.stop().await.unwrap();

    jobs.add(send("ada").header("tenant", "acme").on(sel!(&post))).fair_by("acme").await.unwrap();
    jobs.add(send("delayed")).at(UNIX_EPOCH + 2 * CENTURY).await.unwrap();
    jobs.add(send("unique")).unique("invoice-7").await.unwrap();
    jobs.add(send("first")).key("order-8").priority(Priority::Low).await.unwrap();
    jobs.add(send("second")).key("order-8").priority(Priority::High).await.unwrap();
    jobs.every("report", CENTURY, send("report")).await.unwrap();
    jobs.cron("leap day", "0 8 29 2 *", "Asia/Tokyo", send("cron")).await.unwrap();
    jobs.add(cart.remind()).await.unwrap();
    node.shutdown().await.unwrap();

    let dump = postgres.run("pg_dump", &["-d", &url, "--no-owner", "--inserts"]);
    let statements = dump.lines().filter(|line| !line.is_empty() && !line.starts_with(['-', '\\']));
    files.write("jobs.sql", String::from_iter(statements.flat_map(|line| [line, "\n"])));
}
