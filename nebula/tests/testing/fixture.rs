//! The service fixture for these tests.

use std::sync::{Arc, Mutex};

use nebula::prelude::*;
use tokio::sync::mpsc;

/// Keeps notes.
#[service(global)]
pub(crate) trait Notes {
    /// Returns the number.
    #[api(idempotent)]
    async fn echo(&self, number: u32) -> u32;
    /// Stores a note, and returns the number of notes.
    #[api]
    async fn keep(&self, note: String) -> usize;
    /// Never returns; reports when it starts and when it is dropped.
    #[api]
    async fn hang(&self) -> u8;
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Book {
    notes: Arc<Mutex<Vec<String>>>,
    hangs: Option<mpsc::UnboundedSender<&'static str>>,
}

impl Book {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Returns a `Book` that reports the progress of its hanging calls.
    pub(crate) fn reporting() -> (Self, mpsc::UnboundedReceiver<&'static str>) {
        let (hangs, told) = mpsc::unbounded_channel();
        (Self { hangs: Some(hangs), ..Self::default() }, told)
    }
}

struct ReportOnDrop(Option<mpsc::UnboundedSender<&'static str>>);

impl ReportOnDrop {
    fn tell(&self, what: &'static str) {
        // The test may have ended already.
        self.0.as_ref().map(|told| told.send(what));
    }
}

impl Drop for ReportOnDrop {
    fn drop(&mut self) {
        self.tell("dropped");
    }
}

impl Notes for Book {
    async fn echo(&self, number: u32) -> u32 {
        number
    }

    async fn keep(&self, note: String) -> usize {
        let mut notes = self.notes.lock().unwrap();
        notes.push(note);
        notes.len()
    }

    async fn hang(&self) -> u8 {
        let hanging = ReportOnDrop(self.hangs.clone());
        hanging.tell("began");
        std::future::pending().await
    }
}
