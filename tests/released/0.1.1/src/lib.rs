//! The services and sample files that the tests and the binary of this release share.

mod samples;

use std::io;

use anyhow::Context as _;
use bytes::Bytes;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::{Priority, Service, event};
use nebula_jobs::CurrentJob;
use nebula_jobs::admin::JobState;
use nebula_jobs::{JobId, Jobs};
pub use released_be3309f1::postgres::Postgres;
pub use released_be3309f1::{CENTURY, Log, PATIENCE, SECOND, until};
pub use samples::{REALM, Samples, stored};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Item {
    pub name: String,
    pub labels: Vec<String>,
}

#[event(key = tank, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Level {
    pub tank: String,
    pub litres: u32,
}

#[service(global, version = "1.4.0", timeout = "60s")]
pub trait Fleet {
    #[api(idempotent)]
    async fn revision(&self) -> u32;
    /// Fails on revision 0.
    #[api]
    async fn reload(&self) -> Result<(), String>;
    #[api]
    async fn is_urgent(&self, cx: &Context) -> bool;
    #[api]
    async fn item(&self, name: &str, labels: Option<&[&str]>) -> Item;
    /// Always fails, with an error that is not serializable.
    #[api]
    async fn open(&self) -> anyhow::Result<()>;
    #[api]
    async fn echo(&self, bytes: Bytes) -> Bytes;
    #[api]
    async fn echo_all(&self, chunks: Incoming<Bytes>) -> impl Stream<Item = Bytes>;
}

/// An application with its revision.
#[derive(Debug)]
pub struct App(pub u32);

impl Fleet for App {
    async fn revision(&self) -> u32 {
        self.0
    }

    async fn reload(&self) -> Result<(), String> {
        if self.0 == 0 { Err("too old".into()) } else { Ok(()) }
    }

    async fn is_urgent(&self, cx: &Context) -> bool {
        cx.priority() == Priority::High
    }

    async fn item(&self, name: &str, labels: Option<&[&str]>) -> Item {
        let labels = labels.unwrap_or_default().iter().map(|label| label.to_string());
        Item { name: name.into(), labels: labels.collect() }
    }

    async fn open(&self) -> anyhow::Result<()> {
        Err(io::Error::new(io::ErrorKind::NotFound, "no file")).context("cannot open")
    }

    async fn echo(&self, bytes: Bytes) -> Bytes {
        bytes
    }

    async fn echo_all(&self, chunks: Incoming<Bytes>) -> impl Stream<Item = Bytes> {
        chunks
    }
}

#[service(global, max_concurrent = 8)]
pub trait Tasks {
    #[api(idempotent, max_concurrent = 4)]
    async fn run(&self, cx: &Context, task: &str) -> Result<(), String>;
    #[api(idempotent, timeout = "2h")]
    async fn export(&self);
}

/// Logs each task with its attempt. Unless it is fixed, some tasks do what their names say.
#[derive(Clone, Debug, Default)]
pub struct Worker {
    pub log: Log,
    pub is_fixed: bool,
}

impl Tasks for Worker {
    async fn run(&self, cx: &Context, task: &str) -> Result<(), String> {
        let Some(job) = CurrentJob::from_context(cx) else {
            self.log.add(task);
            return Ok(());
        };
        self.log.add(format!("{task} {}/{}", job.attempt(), job.max_attempts()));
        match task {
            _ if self.is_fixed => {}
            "discard" => job.discard(),
            "snooze" => job.snooze(3600 * SECOND),
            "hang" => std::future::pending().await,
            _ => {}
        }
        Ok(())
    }

    async fn export(&self) {
        self.log.add("export");
    }
}

/// Waits until the last attempt of a job has this outcome, and the job has this state.
pub async fn wait_for_outcome(jobs: &Jobs, id: JobId, outcome: &str, state: JobState) {
    let has_outcome = async || {
        let details = jobs.show(id).await.unwrap().unwrap();
        details.job.state == state && details.log.first().is_some_and(|it| it.outcome == outcome)
    };
    until(outcome, has_outcome).await;
}

#[service(global, keyed, timeout = "60s")]
pub trait Room {
    /// Returns the actor's key and the name of its node.
    #[api(idempotent)]
    async fn locate(&self) -> (String, String);
}

struct Lobby(Key);

impl Room for Lobby {
    async fn locate(&self) -> (String, String) {
        (self.0.to_string(), self.0.node().unwrap().name().to_owned())
    }
}

/// Logs the key of each activation. The loader fails for the key `broken`.
pub fn rooms(log: &Log) -> Service {
    let log = log.clone();
    let load = move |key: Key| {
        log.add(key.as_str());
        let is_broken = key.as_str() == "broken";
        let error = nebula::Error::msg("the database is down");
        std::future::ready(if is_broken { Err(error) } else { Ok(Lobby(key)) })
    };
    Service::keyed(load).reactivate_after_move()
}
