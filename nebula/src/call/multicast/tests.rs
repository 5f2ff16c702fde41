use std::any::TypeId;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use super::prepared::PreparedCall;
use super::stragglers::StragglerResults;
use super::*;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::{ClientBackend, ClientState};
use crate::call::quorum::fanout::FanoutKind;
use crate::contract::info::{MethodInfo, ServiceInfo};
use crate::contract::payload::method::Service;
use crate::contract::payload::shape::Shape;
use crate::serve::dispatch::Dispatch;
use crate::serve::input::{Input, Started};
use crate::serve::served::ServedService;

const SECOND: Duration = Duration::from_secs(1);

pub(crate) struct Api;
pub(crate) struct Next;

impl Service for Api {
    const INFO: &'static ServiceInfo = &ServiceInfo::new("Api", &[Next::INFO]);
}

impl Method for Next {
    type Api = Api;
    type Args = ();
    type Input = ();
    type Reply = u8;
    type Shape = Shape<false>;
    const INFO: &'static MethodInfo = &MethodInfo::new("Api", "next", "()->u8").idempotent();
}

/// A service in this process, and the timeout of the call to it.
#[derive(Clone)]
struct Target {
    timeout: Duration,
    /// How long its handler takes, after it has made the `extension`.
    duration: Duration,
    extension: Option<Duration>,
    has_returned: Arc<AtomicBool>,
}

impl Target {
    fn hanging(timeout: Duration) -> Self {
        Self { timeout, duration: 3600 * SECOND, extension: None, has_returned: Arc::default() }
    }
}

impl Dispatch for Target {
    fn info(&self) -> &'static ServiceInfo {
        Api::INFO
    }

    fn contract(&self) -> TypeId {
        TypeId::of::<Api>()
    }

    fn dispatch(&self, _: u16, input: &mut Input<'_>) -> Started {
        let target = self.clone();
        input.run::<Next, _, _>(|cx, ()| async move {
            if let Some(extension) = target.extension {
                cx.extend(extension).unwrap();
            }
            tokio::time::sleep(target.duration).await;
            target.has_returned.store(true, SeqCst);
            7
        })
    }

    fn lent(&self) -> Arc<dyn Dispatch> {
        Arc::new(self.clone())
    }
}

fn new_payload() -> Box<dyn CallPayload> {
    Box::new(CallValues::<Next>::new((), ()))
}

/// Creates a call with one request for each target, as a scatter does.
async fn call(targets: [Target; 2]) -> Box<FanoutCall> {
    let method = || CalledMethod::typed::<Next>(None);
    let mut parts = Vec::new();
    for target in targets {
        let timeout = target.timeout;
        let backend = ClientBackend::InProcess(ServedService::new(Arc::new(target)));
        let client = ClientState::new(Api::INFO, backend, None);
        let mut spec = CallSpec::new(&client, method());
        spec.options.timeout = Some(timeout);

        let part = PreparedCall::new(&mut spec, new_payload(), new_payload, FanoutKind::All).await;
        parts.push((NodeRef::in_process(), part));
    }
    PreparedCall::merge(parts, method()).call
}

/// Runs one attempt that replies immediately and one that replies after `slow`. Returns whether the
/// slow attempt had finished ten seconds after the first reply decided the call.
async fn straggler_finishes(stragglers: Stragglers, slow: Duration) -> bool {
    let [fast, slow] =
        [Duration::ZERO, slow].map(|duration| Target { duration, ..Target::hanging(5 * SECOND) });
    let has_returned = Arc::clone(&slow.has_returned);
    let mut call = call([fast, slow]).await;
    call.stragglers = stragglers;

    assert!(receive(&mut call, 1, 1).await);
    let results: Vec<_> = call
        .take_results(&ReplyClassifier { decode: decode_typed::<Next>, success: None })
        .collect();
    assert!(matches!(results[..], [(TargetResult { index: 0, result: Ok(7), .. }, _)]));

    call.finish_stragglers(StragglerResults::Discard);
    tokio::time::sleep(10 * SECOND).await;
    has_returned.load(SeqCst)
}

#[tokio::test(start_paused = true)]
async fn stragglers_are_cancelled_or_finish_before_the_deadline() {
    assert!(!straggler_finishes(Stragglers::Cancel, SECOND).await);
    assert!(straggler_finishes(Stragglers::Finish, SECOND).await);
    assert!(!straggler_finishes(Stragglers::Finish, 6 * SECOND).await);
}

/// Returns the indices of the attempts that timed out.
async fn late(call: &mut FanoutCall) -> Vec<usize> {
    assert!(receive(call, 1, 1).await);
    let results = call.in_flight.results.drain(..);
    let late = results.filter(|entry| matches!(entry.result, Err(CallError::Deadline(_))));
    late.map(|entry| entry.index).collect()
}

#[tokio::test(start_paused = true)]
async fn deadline_expires_only_its_own_attempts() {
    let start = Instant::now();
    let mut call = call([3 * SECOND, 2 * SECOND].map(Target::hanging)).await;
    assert_eq!((late(&mut call).await, start.elapsed()), (vec![1], 2 * SECOND));
    assert_eq!((late(&mut call).await, start.elapsed()), (vec![0], 3 * SECOND));
}

#[tokio::test(start_paused = true)]
async fn extended_attempt_expires_at_its_new_deadline() {
    let start = Instant::now();
    let extending = Target { extension: Some(SECOND), ..Target::hanging(SECOND) };
    let mut call = call([extending, Target::hanging(SECOND)]).await;
    assert_eq!((late(&mut call).await, start.elapsed()), (vec![1], SECOND));
    assert_eq!((late(&mut call).await, start.elapsed()), (vec![0], 2 * SECOND));
}

/// Each attempt has a timer of its own, besides that of the call.
#[tokio::test(start_paused = true)]
async fn attempts_with_one_deadline_expire_together() {
    let mut call = call([2 * SECOND; 2].map(Target::hanging)).await;
    let mut ended = late(&mut call).await;
    ended.sort_unstable();
    assert_eq!(ended, [0, 1]);
}

/// Starts the call if necessary, and waits for its next results.
fn receive(call: &mut FanoutCall, needed: usize, batch: usize) -> impl Future<Output = bool> {
    call.launch(needed);
    std::future::poll_fn(move |cx| call.poll_receive(cx, batch))
}
