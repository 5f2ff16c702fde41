//! The event loop of the full-screen terminal views.

use std::time::Duration;

use nebula::extend::util::Discard as _;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use crate::error::{CommandResult, not_run};

/// Redraw interval when no key is pressed.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
/// How often the input thread checks whether the view has exited.
const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Redraws every second and after each key press, until the user presses `q`, escape or ctrl-c.
/// `draw` receives each key press once.
pub(crate) async fn run(mut draw: impl FnMut(&mut Frame<'_>, Option<KeyCode>)) -> CommandResult {
    let mut terminal = ratatui::try_init().map_err(|error| {
        not_run(format!("cannot initialize the terminal: {error}; use `--json` instead"))
    })?;
    let result = event_loop(&mut terminal, &mut draw).await;
    ratatui::restore();
    result.map_err(|error| not_run(format!("cannot draw to the terminal: {error}")))
}

async fn event_loop(
    terminal: &mut DefaultTerminal,
    draw: &mut impl FnMut(&mut Frame<'_>, Option<KeyCode>),
) -> std::io::Result<()> {
    let (sender, mut events) = mpsc::channel(16);
    let reader = tokio::task::spawn_blocking(move || read_events(&sender));
    let mut ticks = interval(REDRAW_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut key = None;
    loop {
        terminal.draw(|frame| draw(frame, key.take()))?;
        tokio::select! {
            _ = ticks.tick() => {}
            event = events.recv() => match event {
                Some(Event::Key(pressed)) if pressed.kind != KeyEventKind::Release => {
                    let is_control = pressed.modifiers.contains(KeyModifiers::CONTROL);
                    match pressed.code {
                        KeyCode::Char('q') | KeyCode::Esc => break,
                        KeyCode::Char('c') if is_control => break,
                        code => key = Some(code),
                    }
                }
                // For example, a resize.
                Some(_) => {}
                None => break,
            },
        }
    }

    drop(events);
    reader.await.discard("only restores the terminal");
    Ok(())
}

fn read_events(events: &mpsc::Sender<Event>) {
    while !events.is_closed() {
        match event::poll(INPUT_POLL_INTERVAL) {
            Ok(false) => {}
            Ok(true) => {
                let read = event::read().map(|event| events.blocking_send(event));
                if !matches!(read, Ok(Ok(()))) {
                    return;
                }
            }
            Err(_) => return,
        }
    }
}

/// Returns the list position after a key press. The result may be past the end of the list. `page`
/// is the number of visible lines.
pub(crate) fn move_cursor(position: usize, key: Option<KeyCode>, page: usize) -> usize {
    match key {
        Some(KeyCode::Down | KeyCode::Char('j')) => position + 1,
        Some(KeyCode::Up | KeyCode::Char('k')) => position.saturating_sub(1),
        Some(KeyCode::PageDown | KeyCode::Char(' ')) => position + page,
        Some(KeyCode::PageUp) => position.saturating_sub(page),
        Some(KeyCode::Home) => 0,
        Some(KeyCode::End) => usize::MAX,
        _ => position,
    }
}
