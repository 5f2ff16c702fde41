//! Browser test of the call graph, against the mock cluster of `large_cluster.js`.

use serde_json::json;

use super::browser::{Browser, ENTER, TAB};
use super::{ODD_SERVICE, PHONE, check_page, start_dashboard};
use crate::common::TestCluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn dashboard_shows_the_call_graph_and_marks_the_failing_edge() {
    // This cluster only serves the page's static files.
    let cluster = TestCluster::start(&format!("dashboard-graph-{}", std::process::id())).await;
    let (_dashboard, url) = start_dashboard(&cluster);
    let page = tokio::task::spawn_blocking(move || {
        let browser = Browser::start();
        browser.run_first(include_str!("large_cluster.js"));
        browser.set_width(1400);
        browser.open(&url);
        browser.wait_for_text("#graph", "loading");
        browser.get("made.answer()");
        read_diagram(&browser);
        read_error_columns(&browser);
        open_service_with_keyboard(&browser);
        read_table_on_phone(&browser, &url);
        shrink_graph(&browser);
    });
    page.await.unwrap();
}

/// Waits for an edge whose accessible name contains `text`.
pub(super) fn wait_for_edge(browser: &Browser, text: &str) {
    let text = json!(text);
    browser.wait_for(&format!(
        "[...document.querySelectorAll('.edge title')]
            .some((one) => one.textContent.includes({text}))"
    ));
}

/// Checks that labels and vertices are inside the diagram and do not overlap.
fn check_layout(browser: &Browser) {
    browser.wait_for(
        "[...document.querySelectorAll('.edge text, .vertex')]
            .map((one) => one.getBoundingClientRect())
            .every((a, at, all) => {
                const svg = document.querySelector('.diagram svg').getBoundingClientRect();
                const isApart = (b) => a.right <= b.left || b.right <= a.left
                    || a.bottom <= b.top + 3 || b.bottom <= a.top + 3;
                return a.left >= svg.left && a.right <= svg.right && a.top >= svg.top
                    && a.bottom <= svg.bottom && all.slice(0, at).every(isApart);
            })",
    );
    check_page(browser);
}

fn read_diagram(browser: &Browser) {
    browser.wait_for_text("#graph", "200 edges · 1 failing");
    browser.wait_for_count(".edge", 16);
    browser.wait_for_count(".edge.failing", 1);
    wait_for_edge(browser, &format!("Stock-1 calls {ODD_SERVICE}, failing"));
    browser.wait_for_text("#graph tbody", ODD_SERVICE);
    browser.wait_for_text("#graph .diagram", "1.2K/s · p99 9 ms");
    browser.wait_for_text("#graph .diagram", "360 errors/s");
    check_layout(browser);

    // The mark does not depend on colour.
    browser.wait_for_text("#graph .diagram", "✕ 0.5/s");
    browser.get("window.failing = document.querySelector('.edge.failing .line')");
    browser.wait_for("getComputedStyle(failing).strokeDasharray !== 'none'");

    browser.click("#graph button", "Show all 200");
    browser.wait_for_count(".edge", 200);
    check_layout(browser);
}

fn read_error_columns(browser: &Browser) {
    browser.wait_for_text("#methods [data-title='Errors/s']", "360");
    browser.wait_for_text("#methods [data-title='Running']", "17");
    browser.wait_for_text("#methods [data-title='Oldest']", "3 min");
    browser.click("#nodes button", "List all");
    browser.wait_for_text("#nodes tbody", "12 errors/s");
}

fn open_service_with_keyboard(browser: &Browser) {
    browser.get("document.querySelector('.diagram').focus()");
    browser.press(TAB);
    browser.wait_for("document.activeElement.matches('a.vertex')");
    browser.wait_for_count(".edge:not(.faded)", 1);
    browser.get("document.querySelector('.vertex[href$=\"/Stock-1\"]').focus()");
    browser.press(ENTER);
    browser.wait_for_text("h1", "Stock-1");
    // The edge from the node called `Stock-1` does not belong to the service.
    browser.wait_for_count(".edge", 9);
    browser.wait_for_count(".edge.faded", 0);
    wait_for_edge(browser, "Stock-1 calls Stock-1:");
    wait_for_edge(browser, "Stock-1 calls Stock-2:");
    wait_for_edge(browser, "Stock-2 calls Stock-1:");
    check_layout(browser);
}

fn read_table_on_phone(browser: &Browser, url: &str) {
    browser.set_width(PHONE);
    browser.open(&format!("{url}#/"));
    browser.reload();
    browser.get("made.answer()");
    browser.wait_for_count("#graph tbody tr", 16);
    browser.wait_for_text("#graph tbody tr", "failing");
    browser.click("#graph button", "Show all 200");
    browser.wait_for_count("#graph tbody tr", 200);
    check_page(browser);
    browser.click("#graph button", "diagram");
    browser.wait_for_count(".edge", 200);
    check_page(browser);
}

/// Leaves only the self edge, and then no edge.
fn shrink_graph(browser: &Browser) {
    browser.get("made.graph.splice(0, 200, made.graph[2])");
    browser.wait_for_count(".edge", 1);
    browser.wait_for_count(".vertex", 1);
    check_layout(browser);
    browser.get("made.graph.pop()");
    browser.wait_for_text("#graph", "no recent calls");
}
