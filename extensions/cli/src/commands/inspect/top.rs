//! The `top` command, a live view of the load, calls and errors of all nodes.

mod work;

use std::collections::VecDeque;
use std::sync::Arc;

use nebula::Node;
use nebula::extend::diagnostics::NodeReport;
use nebula::extend::util::Mutex;
use nebula::nodes::NodeId;
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize as _};
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, Paragraph, Row, Sparkline, Table};

use self::work::WorkView;
use crate::error::CommandResult;
use crate::output::tui::{move_cursor, run};
use crate::output::{age, latency, natural_order, pluralize, truncate};
use crate::rows::{MemberState, NodeRow, actor_rows, failure_rows, method_rows, node_rows};
use crate::survey::watch_departures;

/// Length of the call history, in seconds.
const HISTORY_SECONDS: usize = 120;
/// Width of the totals next to the call history, in terminal columns.
const TOTALS_WIDTH: u16 = 40;

/// A node's report, or why there is none.
type ReportResult = Result<NodeReport, String>;
/// The report that has arrived last, with the id of its node.
type LatestReport = Arc<Mutex<Option<(String, ReportResult)>>>;

/// The columns: heading, width, and the minimum terminal width for showing the column.
const COLUMNS: [(&str, u16, u16); 12] = [
    ("NODE", 24, 0),
    ("STATE", 9, 70),
    ("CPU", 6, 0),
    ("MEMORY", 9, 90),
    ("CALLS/S", 9, 0),
    ("FAILED/S", 9, 0),
    ("ERRORS/S", 9, 80),
    ("P50", 9, 110),
    ("P99", 9, 60),
    ("RUNNING", 8, 100),
    ("UP", 7, 120),
    ("MACHINE", 20, 142),
];

/// View state that persists between frames.
#[derive(Default)]
struct TopView {
    sort_column: usize,
    selected: usize,
    /// The id of the selected node, so that the selection survives reordering.
    selected_id: Option<String>,
    /// Index of the first visible node.
    scroll: usize,
    /// Whether the details of the selected node are shown.
    shows_details: bool,
    call_rate_history: VecDeque<u64>,
    last_sample_second: Option<u64>,
}

impl TopView {
    fn new() -> Self {
        // Sort by call rate, highest first.
        Self { sort_column: 4, ..Self::default() }
    }

    /// Sorts the nodes and handles a key press.
    fn update(&mut self, nodes: &mut [NodeRow], key: Option<KeyCode>, page: usize) {
        match key {
            Some(KeyCode::Left) => {
                self.sort_column = self.sort_column.checked_sub(1).unwrap_or(COLUMNS.len() - 1)
            }
            Some(KeyCode::Right) => self.sort_column = (self.sort_column + 1) % COLUMNS.len(),
            Some(KeyCode::Enter) => self.shows_details = !self.shows_details,
            _ => {}
        }
        sort(nodes, COLUMNS[self.sort_column].0);

        let id = self.selected_id.as_ref();
        let position = id.and_then(|id| nodes.iter().position(|node| node.id == *id));
        let position = move_cursor(position.unwrap_or(self.selected), key, page);
        self.selected = position.min(nodes.len().saturating_sub(1));

        // The first row stays selected until the user presses a key.
        if key.is_some() {
            self.selected_id = nodes.get(self.selected).map(|node| node.id.clone());
        }
    }

    /// Appends the total call rate to the history, once per second.
    fn record_call_rate(&mut self, nodes: &[NodeRow], second: u64) {
        if self.last_sample_second.replace(second) == Some(second) {
            return;
        }
        let metrics = nodes.iter().filter_map(|node| node.metrics.as_ref());
        self.call_rate_history
            .push_back(metrics.map(|metrics| u64::from(metrics.calls_per_second)).sum());
        if self.call_rate_history.len() > HISTORY_SECONDS {
            self.call_rate_history.pop_front();
        }
    }

    fn draw(&mut self, frame: &mut Frame<'_>, nodes: &[NodeRow], report: Option<&ReportResult>) {
        let details = Constraint::Percentage(if self.shows_details { 50 } else { 0 });
        let areas = Layout::vertical([
            Constraint::Length(3),
            Constraint::Min(3),
            details,
            Constraint::Length(1),
        ]);
        let [head, list, details, help] = areas.areas(frame.area());
        self.draw_totals(frame, head, nodes);
        self.draw_nodes(frame, list, nodes);
        if let (true, Some(node)) = (self.shows_details, nodes.get(self.selected)) {
            draw_details(frame, details, node, report);
        }
        let keys = "↑ ↓ select   ← → sort   enter details   w work   q quit";
        frame.render_widget(Paragraph::new(keys).dim(), help);
    }

    fn draw_totals(&self, frame: &mut Frame<'_>, area: Rect, nodes: &[NodeRow]) {
        let width = area.width.saturating_sub(TOTALS_WIDTH).min(HISTORY_SECONDS as u16 / 2);
        let [text, history] =
            Layout::horizontal([Constraint::Fill(1), Constraint::Length(width)]).areas(area);
        let lost = nodes.iter().filter(|node| node.state == MemberState::Lost).count();
        let lost = if lost > 0 { format!("   {lost} lost") } else { String::new() };
        let live_count = nodes.iter().filter(|node| node.is_live()).count();
        let metrics = || nodes.iter().filter_map(|node| node.metrics.as_ref());
        let calls: u64 = metrics().map(|metrics| u64::from(metrics.calls_per_second)).sum();
        let failed: u64 = metrics().map(|metrics| u64::from(metrics.failed_per_second)).sum();
        let slowest = metrics().map(|metrics| metrics.p99_us).max().unwrap_or_default();
        let failed_style = if failed > 0 { Style::new().red().bold() } else { Style::new() };
        let lines = vec![
            Line::from_iter([pluralize(live_count, "node").bold(), lost.red().bold()]),
            Line::from(format!("{calls} calls/s   highest p99 {}", latency(slowest))),
            Line::from(format!("{failed} failed/s")).style(failed_style),
        ];
        frame.render_widget(Paragraph::new(lines), text);

        let width = usize::from(history.width);
        let skipped = self.call_rate_history.len().saturating_sub(width);
        let shown: Vec<u64> = self.call_rate_history.iter().skip(skipped).copied().collect();
        frame.render_widget(Sparkline::default().data(shown).cyan(), history);
    }

    fn draw_nodes(&mut self, frame: &mut Frame<'_>, area: Rect, nodes: &[NodeRow]) {
        let is_shown = |index: &usize| area.width >= COLUMNS[*index].2;
        let visible_columns: Vec<usize> = (0..COLUMNS.len()).filter(is_shown).collect();
        let headings = visible_columns.iter().map(|index| {
            let highlight =
                if *index == self.sort_column { Modifier::REVERSED } else { Modifier::empty() };
            Line::from(COLUMNS[*index].0).style(Style::new().bold().add_modifier(highlight))
        });

        // Build only the visible rows.
        let height = usize::from(area.height.saturating_sub(1)).max(1);
        self.scroll = self.scroll.clamp((self.selected + 1).saturating_sub(height), self.selected);
        let rows = nodes.iter().enumerate().skip(self.scroll).take(height).map(|(index, node)| {
            let row = Row::new(visible_columns.iter().map(|column| cell(node, COLUMNS[*column].0)));
            let style = row_style(node);
            row.style(if index == self.selected { style.reversed() } else { style })
        });
        let widths = visible_columns.iter().map(|index| match index {
            0 => Constraint::Min(COLUMNS[0].1.min(area.width / 3)),
            index => Constraint::Length(COLUMNS[*index].1),
        });
        let table = Table::new(rows, widths).header(Row::new(headings)).column_spacing(1);
        frame.render_widget(table, area);
    }
}

fn row_style(node: &NodeRow) -> Style {
    let has_failures = node.metrics.as_ref().is_some_and(|metrics| metrics.failed_per_second > 0);
    match node.state {
        MemberState::Lost | MemberState::Silent => Style::new().fg(Color::Red),
        MemberState::Draining | MemberState::Drained => Style::new().fg(Color::Yellow),
        _ if has_failures => Style::new().fg(Color::Yellow),
        _ => Style::new(),
    }
}

fn cell(node: &NodeRow, heading: &str) -> String {
    match heading {
        // The column is too narrow for the time since the node was lost.
        "STATE" => node.state.to_string(),
        _ => truncate(&node.cell(heading), 60),
    }
}

/// Sorts by a column: names ascending, metrics descending.
fn sort(nodes: &mut [NodeRow], heading: &str) {
    let metric = |node: &NodeRow| node.metric(heading).unwrap_or(0);
    nodes.sort_by(|a, b| {
        let by_column = match heading {
            "STATE" => a.state.cmp(&b.state),
            "MACHINE" => a.machine.cmp(&b.machine),
            _ => metric(b).cmp(&metric(a)),
        };
        by_column.then_with(|| natural_order(&a.name, &b.name))
    });
}

fn draw_details(frame: &mut Frame<'_>, area: Rect, node: &NodeRow, report: Option<&ReportResult>) {
    let title = format!(" {} at {} ", truncate(&node.name, 40), truncate(&node.location(), 100));
    let block = Block::default().borders(Borders::TOP).title(title.bold());
    let lines = match report {
        _ if !node.is_live() => {
            let text = format!("{}; last served {}", node.state_text(), node.services.join(", "));
            vec![Line::from(truncate(&text, 400)).red()]
        }
        None => vec![Line::from("loading …").dim()],
        Some(Err(error)) => vec![Line::from(truncate(error, 400)).red()],
        Some(Ok(report)) => report_lines(report, usize::from(area.height.saturating_sub(1))),
    };
    frame.render_widget(Paragraph::new(lines).block(block), area);
}

/// The busiest methods of a node, and the causes of its failed outgoing calls.
///
/// Each list gets half of the lines if needed. The busiest actors are listed in the methods' half.
fn report_lines(report: &NodeReport, height: usize) -> Vec<Line<'static>> {
    let reports = [("", report)];
    let methods = method_rows(&reports, None);
    let failures = failure_rows(&reports, None);
    let line_budget = height.saturating_sub(failures.len().min(height / 2));
    let mut actors = actor_rows(&reports, None);
    actors.retain(|row| row.per_second > 0.0 || row.load > 0);
    actors.truncate(line_budget.saturating_sub(methods.len()).max(line_budget / 2));

    let methods = methods.into_iter().take(line_budget - actors.len()).map(|row| {
        let name = truncate(&format!("{}.{}", row.service, row.method), 26);
        let calls = row.per_second;
        let failed = row.failed_per_second;
        let p99 = latency(row.p99_us);
        let cause = if row.refused > row.failed / 2 { " (rejected)" } else { "" };
        let mut text =
            format!("{name:<26} {calls:>6.0} calls/s  p99 {p99:<6} {failed:>5.0} failed/s{cause}");
        if row.errors_per_second > 0.0 {
            text += &format!("  {:.0} errors/s", row.errors_per_second);
        }
        if row.running > 0 {
            text += &format!("  {} running, oldest {}", row.running, age(row.oldest_ms / 1000));
        }
        Line::from(text)
    });

    let actors = actors.into_iter().map(|row| {
        let name = truncate(&format!("{}[{}]", row.service, row.key), 26);
        let calls = row.per_second;
        Line::from(format!("{name:<26} {calls:>6.0} calls/s  {} running or queued", row.load))
    });
    let failures = failures.into_iter().map(|row| {
        let ago = age(row.age_ms / 1000);
        let count = row.count;
        Line::from(truncate(&format!("{ago} ago, {count} × {}: {}", row.method, row.error), 400))
            .red()
    });
    let lines: Vec<_> = methods.chain(actors).chain(failures).collect();
    if lines.is_empty() { vec![Line::from("no calls and no failures").dim()] } else { lines }
}

/// Runs the view until the user quits.
pub(crate) async fn top(node: &Node) -> CommandResult {
    let latest = LatestReport::default();
    let mut top = TopView::new();
    let mut last_query = None;
    let mut work = None;
    let started = std::time::Instant::now();
    let departures = watch_departures(node);
    let draw = |frame: &mut Frame<'_>, key: Option<KeyCode>| {
        if key == Some(KeyCode::Char('w')) {
            work = work.is_none().then(|| WorkView::new(node));
        }
        if let Some(work) = &mut work {
            return work.draw(frame, key);
        }
        let mut nodes = node_rows(node, &departures.borrow());
        nodes.retain(|node| node.state != MemberState::Left);
        top.update(&mut nodes, key, usize::from(frame.area().height / 2));
        let second = started.elapsed().as_secs();
        top.record_call_rate(&nodes, second);
        let selected = nodes.get(top.selected).filter(|node| node.is_live());
        let selected = selected.map(|node| node.id.clone());
        if top.shows_details
            && let Some(id) = &selected
            && last_query.replace((id.clone(), second / 2)) != Some((id.clone(), second / 2))
        {
            query(node, id, &latest);
        }

        let latest = latest.lock();
        let report = latest.as_ref().filter(|(id, _)| Some(id) == selected.as_ref());
        top.draw(frame, &nodes, report.map(|(_, report)| report));
    };
    run(draw).await
}

/// Requests a node's report in the background.
fn query(node: &Node, id: &str, latest: &LatestReport) {
    let Ok(id) = id.parse::<NodeId>() else { return };
    let node = node.clone();
    let latest = Arc::clone(latest);
    tokio::spawn(async move {
        let report = node.cluster().report(id).await.map_err(|error| error.to_string());
        *latest.lock() = Some((id.to_string(), report));
    });
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::rows::NodeMetrics;
    use crate::survey::samples::{report, seconds};

    fn node(number: u32) -> NodeRow {
        let metrics = NodeMetrics {
            cpu_permille: 500,
            memory_permille: 500,
            process_memory: 20 << 20,
            running: 1,
            queued: 0,
            calls_per_second: number,
            failed_per_second: 0,
            errors_per_second: 0,
            p50_us: 100,
            p99_us: 2000,
            uptime_seconds: 60,
            version: "0.2.0".into(),
            ..NodeMetrics::default()
        };
        let name = if number == 7 { "a\u{1b}[2Jb".into() } else { format!("node-{number}") };
        NodeRow { metrics: Some(metrics), ..NodeRow::sample(&name, 1) }
    }

    fn drawn(top: &mut TopView, nodes: &[NodeRow], (width, height): (u16, u16)) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| top.draw(frame, nodes, None)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn five_hundred_nodes_are_sorted_and_scrolled() {
        let mut nodes: Vec<_> = (0..500).map(node).collect();
        let mut top = TopView::new();
        top.update(&mut nodes, None, 10);
        let text = drawn(&mut top, &nodes, (120, 30));
        assert!(text.contains("500 nodes") && text.contains("124750 calls/s"), "{text}");
        assert!(text.contains("node-499") && !text.contains("node-400"), "{text}");
        top.update(&mut nodes, Some(KeyCode::End), 10);
        let text = drawn(&mut top, &nodes, (120, 30));
        assert!(text.contains("node-0 ") && !text.contains("node-499"), "{text}");
        assert!(text.contains(r"a\u{1b}[2Jb"), "{text}");
        let narrow = drawn(&mut top, &nodes, (40, 12));
        assert!(narrow.contains("CALLS/S") && !narrow.contains("MEMORY"), "{narrow}");
    }

    #[test]
    fn totals_and_details_fit_in_80_by_24() {
        let mut nodes: Vec<_> = (1000..1500).map(node).collect();
        let mut top = TopView::new();
        top.update(&mut nodes, Some(KeyCode::Enter), 10);
        (0..200).for_each(|second| top.record_call_rate(&nodes, second));
        let method = serde_json::json!({
            "service": "Slow", "method": "work", "calls": 3000, "failed": 2400, "refused": 2400,
            "p50": seconds(0), "p99": seconds(1),
        });
        let report = Ok(report(serde_json::json!({ "methods": [method] })));
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        terminal.draw(|frame| top.draw(frame, &nodes, Some(&report))).unwrap();
        let text = terminal.backend().to_string();
        for part in [
            "624750 calls/s   highest p99 2.0 ms ",
            "10.0.0.1:9443 on h1",
            "80 failed/s (rejected)",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }

    #[test]
    fn details_list_actors_with_calls() {
        let object = |key: &str, calls: u32| {
            let (window, idle) = (seconds(10), seconds(0));
            serde_json::json!({ "key": key, "calls": calls, "window": window, "load": 0, "idle": idle })
        };
        let service = serde_json::json!({
            "name": "Cart", "takes_calls": true, "state": "running", "reason": "", "since": seconds(1),
            "running": 0, "queued": 0, "max_concurrent": 1, "queue": 1,
            "objects": { "count": 2, "max_objects": 9, "busiest": [object("ada\u{1b}", 70), object("bob", 0)] },
        });
        let lines = report_lines(&report(serde_json::json!({ "services": [service] })), 10);
        let [line] = &lines[..] else { panic!("{lines:?}") };
        let line = line.to_string();
        assert!(line.starts_with("Cart[ada") && line.contains(" 7 calls/s"), "{line}");
        assert!(!line.contains('\u{1b}'));
    }

    #[test]
    fn arrow_keys_select_column_and_node() {
        let (mut top, mut nodes) = (TopView::new(), vec![node(1), node(2), node(3)]);
        top.update(&mut nodes, Some(KeyCode::Left), 10);
        assert_eq!(COLUMNS[top.sort_column].0, "MEMORY");
        top.update(&mut nodes, Some(KeyCode::Right), 10);
        (0..5).for_each(|_| top.update(&mut nodes, Some(KeyCode::Down), 10));
        assert_eq!((top.selected, &*nodes[2].name), (2, "node-1"));
        nodes.push(node(0));
        nodes.push(node(9));
        top.update(&mut nodes, Some(KeyCode::Enter), 10);
        assert!(top.shows_details && nodes[top.selected].name == "node-1");
        assert!(drawn(&mut top, &[node(1)], (80, 20)).contains("q quit"));
    }
}
