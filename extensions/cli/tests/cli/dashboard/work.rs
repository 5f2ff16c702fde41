//! Browser test of the way from failing work to an example, against a real cluster.

use std::time::Duration;

use nebula::prelude::*;
use nebula_jobs::testing::MemoryStore;

use super::browser::Browser;
use super::graph::wait_for_edge;
use super::{MARKUP, PHONE, check_page, start_dashboard};
use crate::common::{Message, TestCluster};

#[service(global)]
trait Mail {
    #[api(idempotent)]
    async fn send(&self) -> Result<(), Status>;
}

struct BrokenMail;

impl Mail for BrokenMail {
    async fn send(&self) -> Result<(), Status> {
        Err(Status::internal_error(MARKUP))
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn dashboard_leads_from_a_failing_job_to_its_trace_in_two_clicks() {
    let cluster = TestCluster::start(&format!("dashboard-work-{}", std::process::id())).await;
    let node = &cluster.node;
    node.serve(BrokenMail).await.unwrap();
    node.subscribe::<Message>().group("search").each(async |_| ()).await.unwrap();
    let jobs = MemoryStore::new().connect(node).await.unwrap();
    jobs.run().await.unwrap();
    let (_dashboard, url) = start_dashboard(&cluster);
    let page = tokio::task::spawn_blocking(move || {
        let browser = Browser::start();
        browser.set_width(1400);
        browser.open(&url);
        browser.wait_for_text(".page > :first-child .bad", "%");
        browser.wait_for_text("#problems h2", "Unhealthy");
        browser.wait_for_text("#problems", "has stopped succeeding");
        browser.wait_for_text("#services tbody tr", "failing");
        wait_for_edge(&browser, "db-1 enqueues Mail.send, failing");
        wait_for_edge(&browser, "db-1 calls Mail, failing");
        wait_for_edge(&browser, "db-1 publishes to Message@search:");
        browser.set_width(PHONE);
        check_page(&browser);

        browser.click("#work a", "Mail.send");
        browser.wait_for_text("#examples", MARKUP);
        check_page(&browser);
        browser.click("#examples a", "…");
        browser.wait_for_text("#waterfall", MARKUP);
        check_page(&browser);
    });
    while !page.is_finished() {
        jobs.add(MailClient::new(node).send()).await.unwrap();
        node.publish(Message { room: "kitchen".into(), text: "hello".into() }).await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    page.await.unwrap();
}
