//! A scripted service that runs to a given phase and terminates there in a given way.

use std::sync::Arc;

use nebula::prelude::*;
use nebula::stream;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The phase in which a call ends.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Phase {
    /// In a method that returns one value.
    Plain,
    /// In a method that has not returned its stream.
    Opening,
    /// The stream has no item yet.
    Opened,
    /// The stream has sent [`ITEMS`].
    Sending,
}

pub(super) const PHASES: [Phase; 4] = [Phase::Plain, Phase::Opening, Phase::Opened, Phase::Sending];
pub(super) const ITEMS: u32 = 3;

/// What the method does when it reaches the terminating phase.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Act {
    Finish,
    Fail,
    Panic,
    Hang,
    /// Sends items endlessly.
    Flood,
}

#[service(global, timeout = "40s")]
pub(super) trait Stage {
    /// Outlives its caller, but returns when it learns that the caller has left.
    #[api]
    async fn value(&self, cx: &Context, phase: Phase, act: Act) -> Result<u32, String>;
    #[api]
    async fn items(
        &self,
        phase: Phase,
        act: Act,
    ) -> Result<impl Stream<Item = Result<String, String>>, String>;
    /// A stream with an `idle` limit.
    #[api(idle = "20s")]
    async fn watched(
        &self,
        phase: Phase,
        act: Act,
    ) -> Result<impl Stream<Item = Result<String, String>>, String>;
}

pub(super) const METHODS: [&str; 3] = ["value", "items", "watched"];

/// The recorded activity of the handlers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record {
    pub(super) runs: u32,
    pub(super) has_reached_phase: bool,
    /// A handler or its stream exists.
    pub(super) is_running: bool,
}

#[derive(Clone, Default)]
pub(super) struct Actor(Arc<watch::Sender<Record>>);

/// A guard that lives as long as a handler and its stream.
struct Run(Actor);

impl Drop for Run {
    fn drop(&mut self) {
        self.0.0.send_modify(|record| record.is_running = false);
    }
}

impl Run {
    async fn act(&self, act: Act) -> Result<(), String> {
        self.0.0.send_modify(|record| record.has_reached_phase = true);
        match act {
            Act::Finish | Act::Flood => Ok(()),
            Act::Fail => Err("the curtain is stuck".to_owned()),
            Act::Panic => panic!("deliberate panic"),
            Act::Hang => std::future::pending().await,
        }
    }
}

impl Actor {
    pub(super) fn record(&self) -> Record {
        *self.0.borrow()
    }

    pub(super) async fn until(&self, is_true: impl FnMut(&Record) -> bool) {
        self.0.subscribe().wait_for(is_true).await.unwrap();
    }

    fn begin(&self) -> Run {
        self.0.send_modify(|record| (record.runs, record.is_running) = (record.runs + 1, true));
        Run(self.clone())
    }
}

impl Stage for Actor {
    async fn value(&self, cx: &Context, _: Phase, act: Act) -> Result<u32, String> {
        let run = self.begin();
        tokio::select! {
            biased;
            result = run.act(act) => return result.map(|()| 7),
            () = cx.cancelled() => {}
        }

        // At the deadline, a reply would race with the timeout.
        if cx.remaining().is_zero() {
            std::future::pending::<()>().await;
        }
        Err("the caller has left".to_owned())
    }

    async fn items(
        &self,
        phase: Phase,
        act: Act,
    ) -> Result<impl Stream<Item = Result<String, String>>, String> {
        let run = self.begin();
        if phase == Phase::Opening {
            run.act(act).await?;
        }
        let before = if phase == Phase::Sending { ITEMS } else { 0 };
        Ok(stream::unfold((run, 0), move |(run, sent)| async move {
            let item = if sent < before {
                Ok("item".to_owned())
            } else {
                match run.act(act).await {
                    Ok(()) if act == Act::Flood => Ok("x".repeat(64 << 10)),
                    Ok(()) => return None,
                    Err(error) => Err(error),
                }
            };
            Some((item, (run, sent + 1)))
        }))
    }

    async fn watched(
        &self,
        phase: Phase,
        act: Act,
    ) -> Result<impl Stream<Item = Result<String, String>>, String> {
        self.items(phase, act).await
    }
}
