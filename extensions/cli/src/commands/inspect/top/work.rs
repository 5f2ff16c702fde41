//! The view of `top` that lists the work of all nodes.

use std::time::Duration;

use nebula::Node;
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize as _;
use ratatui::text::Line;
use ratatui::widgets::Paragraph;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::commands::inspect::work::{HEADINGS, OPTIONAL, cells};
use crate::output::tui::move_cursor;
use crate::output::{pluralize, render_table};
use crate::rows::{WorkRow, remote_nodes, work_rows};
use crate::survey::{query_quietly, reports};

/// Nodes update their counts at this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Polls the nodes until it is dropped.
pub(super) struct WorkView {
    /// The rows, and the number of nodes that did not respond.
    latest: watch::Receiver<(Vec<WorkRow>, usize)>,
    scroll: usize,
}

impl WorkView {
    pub(super) fn new(node: &Node) -> Self {
        let node = node.clone();
        let (sender, latest) = watch::channel((Vec::new(), 0));
        tokio::spawn(async move {
            while !sender.is_closed() {
                let responses = query_quietly(&node, remote_nodes(&node)).await;
                let reports = reports(&responses);
                sender.send_replace((work_rows(&reports), responses.len() - reports.len()));
                sleep(POLL_INTERVAL).await;
            }
        });
        Self { latest, scroll: 0 }
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>, key: Option<KeyCode>) {
        let [list, help] =
            Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
        let (rows, missing) = &*self.latest.borrow();
        let height = usize::from(list.height.saturating_sub(1));
        self.scroll = move_cursor(self.scroll, key, height).min(rows.len().saturating_sub(height));

        let shown = rows.iter().skip(self.scroll).take(height);
        // Without the last column, which may wrap, each row is one line.
        let headings = &HEADINGS[..HEADINGS.len() - 1];
        let table = render_table(
            headings,
            &OPTIONAL,
            shown.clone().map(|row| cells(&row.name, row)),
            list.width.into(),
        );

        let states = [None].into_iter().chain(shown.map(|row| Some(row.state)));
        let lines =
            table.into_iter().map(Line::from).zip(states).map(|(line, state)| match state {
                None => line.bold(),
                Some("ok") => line,
                Some("stopped") => line.red(),
                Some(_) => line.yellow(),
            });
        frame.render_widget(Paragraph::new(Vec::from_iter(lines)), list);

        let mut keys = "↑ ↓ scroll   w nodes   q quit".to_owned();
        if *missing > 0 {
            keys += &format!("   no response from {}", pluralize(*missing, "node"));
        }
        frame.render_widget(Paragraph::new(keys).dim(), help);
    }
}
