//! Browser tests of the dashboard, against a real cluster and a mock cluster with failures.

pub(crate) mod browser;
mod graph;
mod work;

use std::time::Duration;

use self::browser::{Browser, ENTER, ESCAPE, LEFT, Server, TAB};
use crate::common::{self, Message, TestCluster, UsersClient};

/// A node name that would inject markup unless escaped.
pub(crate) const MARKUP: &str = "<img/src=x/onerror=document.title=1>";
/// A service name in `large_cluster.js` that would corrupt the page or its URL unless escaped.
const ODD_SERVICE: &str = "<img src=x>/#%?q=";
const PHONE: u32 = 390;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn dashboard_shows_the_cluster_in_a_browser() {
    let cluster = TestCluster::start(&format!("dashboard-{}", std::process::id())).await;
    let other = cluster.join(MARKUP).await;
    let _lock = cluster.node.lock("mail").await.unwrap();
    common::runner::serve_queue(&cluster.node, "shop", 3, MARKUP).await;
    let users = UsersClient::new(&other);
    users.find(1).await.unwrap();
    users.hang().await.unwrap_err();
    cluster.node.serve(common::visits()).await.unwrap();
    let wait_timeout = std::time::Duration::from_secs(120);
    other.wait_for_services(["Visits"], wait_timeout).await.unwrap();
    common::VisitsClient::new(&other).key(MARKUP).count().timeout(wait_timeout).await.unwrap();
    let message = Message { room: "kitchen".into(), text: MARKUP.into() };
    cluster.node.publish(message.clone()).await.unwrap();

    let (_dashboard, url) = start_dashboard(&cluster);
    let page = tokio::task::spawn_blocking(move || {
        let browser = Browser::start();
        browser.set_width(1400);
        browser.open(&url);
        read_overview(&browser);
        use_keyboard(&browser);
        browser.set_width(PHONE);
        follow_links(&browser);
        read_history(&browser);
        browser.open(&format!("{url}#/service/Visits"));
        browser.wait_for_text("#objects", MARKUP);
        browser.wait_for_text("#instances", "100,000");
        check_page(&browser);
    });
    while !page.is_finished() {
        cluster.node.publish(message.clone()).await.unwrap();
        // Keep calling, because a method's statistics cover only the last minute.
        users.find(1).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    page.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn dashboard_shows_what_is_wrong_when_a_large_cluster_fails() {
    // This cluster only serves the page's static files.
    let cluster = TestCluster::start(&format!("dashboard-large-{}", std::process::id())).await;
    let (_dashboard, url) = start_dashboard(&cluster);
    let page = tokio::task::spawn_blocking(move || {
        let browser = Browser::start();
        browser.run_first(include_str!("large_cluster.js"));
        browser.set_width(PHONE);
        browser.open(&url);
        wait_for_slow_answers(&browser);
        read_failures(&browser);
        keep_focus_during_updates(&browser);
        visit_what_has_failed(&browser);
        lose_connection(&browser);
    });
    page.await.unwrap();
}

fn start_dashboard(cluster: &TestCluster) -> (Server, String) {
    let mut command = cluster.nebula();
    command.args(["dashboard", "--listen", "127.0.0.1:0"]);
    Server::start(&mut command, "the dashboard is at ")
}

/// Checks that no name was rendered as markup, no other server was contacted, and nothing overflows
/// horizontally.
pub(crate) fn check_page(browser: &Browser) {
    browser.wait_for_count("img", 0);
    browser.wait_for("document.title.endsWith('nebula')");
    browser.wait_for(
        "performance.getEntries().every((one) =>
            !one.name.startsWith('http') || one.name.startsWith(location.origin))",
    );
    browser.wait_for("document.documentElement.scrollWidth <= innerWidth");
}

fn read_overview(browser: &Browser) {
    browser.wait_for_text("#state", "live");
    browser.wait_for_count("#map a", 2);
    browser.wait_for_text("#map", MARKUP);
    browser.wait_for(r"/:\d+$/m.test(document.querySelector('#map').innerText)");
    browser.wait_for_text("#services", "Users");
    browser.wait_for_text("#services", "single node");
    browser.wait_for_text("#failures", "Users.hang");
    browser.wait_for_text("#voters", "db-1");
    browser.wait_for_text("#voters", "leads");
    browser.wait_for_text("#locks", "mail");
    browser.wait_for_text("#jobs", "Mail.send");
    browser.wait_for_text("#jobs", MARKUP);
    graph::wait_for_edge(browser, &format!("{MARKUP} calls Users"));
    check_page(browser);
}

/// Uses the keyboard to find a node, open it, and return to the search and the overview.
fn use_keyboard(browser: &Browser) {
    browser.press("/db-1");
    browser.wait_for_text("h1", "db-1");
    browser.wait_for_count("#nodes tbody tr", 1);
    browser.wait_for_text("#locks", "mail");
    browser.press(TAB);
    browser.wait_for("document.activeElement.matches('#nodes a')");
    browser.press(ENTER);
    browser.wait_for("location.hash.startsWith('#/node/')");
    browser.wait_for_text("#methods", "Users.find");
    browser.wait_for_text("#instances", "Users");
    browser.wait_for_text("#objects", MARKUP);
    browser.wait_for_text("#about", "voter");
    browser.press(ESCAPE);
    browser.wait_for("document.activeElement.matches('#nodes a')");
    browser.press(ESCAPE);
    browser.wait_for_count("#map a", 2);

    // Search also finds a method that has never been called.
    browser.press("/rename");
    browser.wait_for_text("#methods", "Users.rename");
    browser.press(ESCAPE);
    browser.wait_for_count("#map a", 2);
}

fn follow_links(browser: &Browser) {
    check_page(browser);
    browser.click("#services a", "Users");
    browser.wait_for_text("#about", "Keeps users.");
    browser.wait_for_text("#methods", "find(id: u64)");
    browser.wait_for_text("#instances", "db-1");
    browser.wait_for_text("#failures", MARKUP);
    check_page(browser);

    browser.click("#failures a", MARKUP);
    browser.wait_for_text("h1", MARKUP);
    browser.reload();
    browser.wait_for_text("h1", MARKUP);
    browser.wait_for_text("#failures", "Users.hang");
    check_page(browser);
    browser.go_back();
    browser.wait_for_text("h1", "Users");

    browser.press(ESCAPE);
    browser.click("#events a", "Message");
    browser.wait_for_text("#follow", MARKUP);
    check_page(browser);
}

/// Runs last, since the nodes need some time to collect their first samples.
fn read_history(browser: &Browser) {
    browser.press(ESCAPE);
    browser.wait_for(r"/^\d\d:\d\d$/.test(document.querySelector('#history .x')?.textContent)");
    browser.wait_for("document.querySelector('#chart-nodes :is(circle, polyline)') !== null");
    browser.get("document.querySelector('#chart-nodes .plot').focus()");
    browser.press(LEFT);
    browser.wait_for(r"/\d\d:\d\d:\d\d/.test(document.querySelector('figcaption').innerText)");
}

/// Checks the page while the live stream is delivering data but its first requests are still
/// pending.
fn wait_for_slow_answers(browser: &Browser) {
    browser.wait_for_count("#map a", 300);
    browser.wait_for_text("#services", "Stock-1");
    browser.wait_for_text("#problems", "loading");
    browser.wait_for_text("#failures", "loading");
    browser.wait_for("made.messages > 10");
    assert_eq!(browser.get("made.requests.join()"), "api/summary,api/history");
    browser.get("made.answer()");
}

fn read_failures(browser: &Browser) {
    browser.wait_for_text("#problems h2", "Unhealthy: 2 problems");
    browser.wait_for_text("#problems .title", "jobs are not checked yet");
    browser.wait_for_text("#problems .remedy code", "nebula voters");
    browser.wait_for_count("#chart-nodes .loss", 1);
    // No node has served a failed call, as when the callers reject each majority.
    browser.wait_for_text("#chart-failed_per_second strong", "42");
    browser.wait_for_text("#incidents", "node-2 was lost");
    browser.wait_for_count("#failures tbody tr", 2);
    browser.wait_for_count("#failures tr.old", 1);
    browser.wait_for_text("#voters", "missing");
    browser.wait_for_text("#locks", "no majority");

    browser.wait_for_text("#nodes", "292\u{a0}up · 6\u{a0}silent · 2\u{a0}lost");
    browser.wait_for_text("#nodes tbody", "10.0.0.1:9443");
    browser.wait_for("[...document.querySelectorAll('#map a')].every((a) => a.offsetWidth >= 16)");

    browser.wait_for_text("#services tbody tr", "no node");
    browser.wait_for_text("#services tbody tr:nth-child(4)", "Stock-2");
    browser.click("#services button", "Show all 100");
    browser.wait_for_count("#services tbody tr", 100);
    check_page(browser);
}

/// Checks that a row keeps its focus and selection when it moves to the top.
fn keep_focus_during_updates(browser: &Browser) {
    browser.get("window.link = document.querySelector('#services tr:nth-child(50) a')");
    browser.get("link.focus(), getSelection().selectAllChildren(link)");
    browser.get("made.fail(link.innerText)");
    browser.wait_for("document.querySelector('#services td a') === link");
    assert_eq!(browser.get("document.activeElement === link"), true);
    assert_eq!(browser.get("getSelection().toString()"), "Stock-48");
}

fn visit_what_has_failed(browser: &Browser) {
    browser.click("#services a", ODD_SERVICE);
    browser.wait_for_text("h1", ODD_SERVICE);
    browser.reload();
    browser.get("made.answer()");
    browser.wait_for_text("h1", ODD_SERVICE);
    browser.wait_for_text("#instances", "no node serves it");
    browser.wait_for_text("#problems", "start a node");
    check_page(browser);

    // A lost node is not queried.
    browser.click("#nodes a", "node-2");
    browser.wait_for_text("#about", "machine-2");
    browser.wait_for_text("#about", ODD_SERVICE);
    browser.wait_for_text("#incidents", "node-2 was lost");
    assert_eq!(browser.get("made.requests.some((url) => url.endsWith('id-2'))"), false);
    check_page(browser);

    browser.press("/10.0.0.49:");
    browser.wait_for_count("#nodes tbody tr", 1);
    browser.click("#nodes a", "node-49");
    browser.wait_for_text(".callout", "it is frozen");
}

fn lose_connection(browser: &Browser) {
    browser.get("made.isConnected = false");
    browser.wait_for_text("#warning", "connection to the dashboard is lost");
    browser.get("made.isConnected = true");
    browser.wait_for_text("#state", "live");
}
