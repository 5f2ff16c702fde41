//! The participants in a streaming call: handler, reader, source and caller. Each pauses at the
//! test case's phase, and then acts on the case's termination cause.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Mutex;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::*;

/// The items that a source sends, and a handler returns.
pub(super) const ITEMS: u64 = 4;

/// One test case of the matrix, with the progress of its participants.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) kind: Kind,
    pub(super) phase: Phase,
    pub(super) end: Cause,
    pub(super) is_spawned: bool,
    /// Becomes true when the call is due to terminate.
    pub(super) go: watch::Receiver<bool>,
    /// The participants that have started, each with its finish time.
    pub(super) parts: Mutex<BTreeMap<&'static str, Option<Instant>>>,
    /// Whether the reader saw a clean end of stream.
    pub(super) is_read_whole: Mutex<Option<bool>>,
}

/// Drop guard that records when a participant finishes.
struct Part(Arc<Case>, &'static str);

impl Drop for Part {
    fn drop(&mut self) {
        self.0.parts.lock().unwrap().insert(self.1, Some(Instant::now()));
    }
}

impl Case {
    fn begin(self: &Arc<Self>, part: &'static str) -> Part {
        self.parts.lock().unwrap().insert(part, None);
        Part(Arc::clone(self), part)
    }

    pub(super) async fn until_due(&self) {
        self.go.clone().wait_for(|go| *go).await.unwrap();
    }
}

/// A handler, with the task that reads its input.
struct Handler {
    case: Arc<Case>,
    unread: Option<Incoming<u64>>,
    reader: Option<(JoinHandle<()>, mpsc::UnboundedReceiver<u64>)>,
    done: u64,
    _part: Part,
}

impl Handler {
    async fn start(case: &Arc<Case>, unread: Option<Incoming<u64>>) -> Result<Self, String> {
        let (case, _part) = (Arc::clone(case), case.begin("handler"));
        let mut handler = Self { case, unread, reader: None, done: 0, _part };
        handler.pass(Phase::Begun).await?;
        Ok(handler)
    }

    /// Returns an error if the case requires the handler to return in this phase.
    async fn pass(&mut self, phase: Phase) -> Result<(), String> {
        if phase != self.case.phase {
            return Ok(());
        }
        self.case.until_due().await;
        match self.case.end {
            Cause::Completes | Cause::SourceFails | Cause::SourcePanics => return Ok(()),
            Cause::HandlerPanics => panic!("the handler is broken"),
            Cause::HandlerReturns => {}
            Cause::ReaderDrops => {
                self.unread = None;
                self.reader.iter().for_each(|(task, _)| task.abort());
                sleep(SECOND / 2).await;
            }
            _ => pending().await,
        }
        Err("enough".to_owned())
    }

    /// The next item of the input, or the next number if there is no input.
    async fn next(&mut self) -> Result<Option<u64>, String> {
        if self.done == 2 {
            self.pass(Phase::Flowing).await?;
        }
        if let Some(input) = self.unread.take() {
            let (sender, items) = mpsc::unbounded_channel();
            let read = read(self.case.begin("reader"), input, sender);
            self.reader = Some((tokio::spawn(read), items));
        }
        let item = match &mut self.reader {
            Some((_, items)) => items.recv().await,
            None => (self.done < ITEMS).then_some(self.done),
        };
        self.done += 1;
        if item.is_none() {
            self.pass(Phase::Finishing).await?;
        }
        Ok(item)
    }

    async fn count(mut self) -> Result<u64, String> {
        while self.next().await?.is_some() {}
        Ok(self.done - 1)
    }

    /// Reads one item, and then returns a stream of all items.
    async fn open(mut self) -> Result<impl Stream<Item = u64>, String> {
        let first = self.next().await?;
        self.pass(Phase::Opening).await?;
        let rest =
            stream::unfold(self, async |mut handler| Some((handler.next().await.ok()??, handler)));
        Ok(stream::iter(first).chain(rest))
    }
}

async fn read(reader: Part, mut input: Incoming<u64>, items: mpsc::UnboundedSender<u64>) {
    let is_whole = loop {
        match input.try_next().await {
            Ok(Some(item)) => drop(items.send(item)),
            ended => break ended.is_ok(),
        }
    };
    *reader.0.is_read_whole.lock().unwrap() = Some(is_whole);
}

/// Sends items until the case's phase is reached. Sends the rest only if the case completes
/// normally.
fn source(case: &Arc<Case>) -> impl Stream<Item = Result<u64, String>> + use<> {
    stream::unfold((case.begin("source"), 0), async |(part, item)| {
        let case = &part.0;
        let waits_at = match case.phase {
            Phase::Queued | Phase::Begun => 0,
            Phase::Opening => 1,
            Phase::Flowing => 2,
            Phase::Finishing => u64::MAX,
        };
        if item == waits_at {
            case.until_due().await;
            match case.end {
                Cause::Completes => {}
                Cause::SourceFails => {
                    return Some((Err("the source is broken".to_owned()), (part, ITEMS)));
                }
                Cause::SourcePanics => panic!("the source is broken"),
                _ => pending().await,
            }
        }
        (item < ITEMS).then_some((Ok(item), (part, item + 1)))
    })
}

/// Serves the cases, by their index.
#[derive(Clone)]
pub(super) struct Cases(pub(super) Arc<Vec<Arc<Case>>>);

/// Declares a service with one method per streaming kind, and a function that makes a case's call.
macro_rules! service {
    ($name:ident, $client:ident, $call:ident, [$($service:tt)*], [$($method:tt)*]) => {
        #[service(global, $($service)*)]
        pub(super) trait $name {
            #[api($($method)*)]
            async fn download(&self, case: usize) -> Result<impl Stream<Item = u64>, String>;
            #[api($($method)*)]
            async fn upload(&self, case: usize, items: Incoming<u64>) -> Result<u64, String>;
            #[api($($method)*)]
            async fn talk(&self, case: usize, items: Incoming<u64>) -> Result<impl Stream<Item = u64>, String>;
            /// Holds a concurrency slot forever, unless the cases complete.
            #[api]
            async fn occupy(&self);
        }

        impl $name for Cases {
            async fn download(&self, case: usize) -> Result<impl Stream<Item = u64>, String> {
                Handler::start(&self.0[case], None).await?.open().await
            }

            async fn upload(&self, case: usize, items: Incoming<u64>) -> Result<u64, String> {
                Handler::start(&self.0[case], Some(items)).await?.count().await
            }

            async fn talk(&self, case: usize, items: Incoming<u64>) -> Result<impl Stream<Item = u64>, String> {
                Handler::start(&self.0[case], Some(items)).await?.open().await
            }

            async fn occupy(&self) {
                self.0[0].until_due().await;
                if self.0[0].end != Cause::Completes {
                    pending().await
                }
            }
        }

        /// Returns the number of items.
        pub(super) async fn $call(client: $client, index: usize, case: &Arc<Case>) -> Result<u64, CallError<String>> {
            let client = match case.end {
                Cause::Stall => client.with(|options| options.timeout(TIMEOUT).idle(IDLE)),
                _ => client.with(|options| options.timeout(LONG_TIMEOUT)),
            };
            let items = match case.kind {
                Kind::Upload => return client.upload(index, source(case)).await,
                Kind::Download => client.download(index).await?,
                Kind::Bidirectional => client.talk(index, source(case)).await?,
            };
            Ok(all(items).await.map_err(CallError::widen)?.len() as u64)
        }
    };
}

service!(Plain, PlainClient, call_plain, [], []);
service!(Spawned, SpawnedClient, call_spawned, [], [spawn]);
service!(Full, FullClient, call_full, [max_concurrent = 1], []);
