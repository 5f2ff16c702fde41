use std::any::TypeId;
use std::assert_matches;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::{
    Answer, CallControl, Caller, DeadlineBudget, HandlerError, Headers, Incoming, Runner,
};
use nebula_codec::Format;
use tokio::time::Instant;

use crate::cluster::callers::CallerDirectory;
use crate::contract::context::Context;
use crate::contract::fields::MethodError;
use crate::contract::info::{MethodInfo, ServiceInfo};
use crate::contract::payload::args::Args;
use crate::contract::payload::method::{Method, Service};
use crate::contract::payload::shape::{Shape, ShapeOf};
use crate::contract::payload::values::CallValues;
use crate::serve::dispatch::Dispatch;
use crate::serve::input::{DispatchResult, Input, Started};
use crate::serve::remote::exported::{ExportOptions, export};
use crate::serve::served::ServedService;
use crate::serve::slot::ServiceSlot;

const INFO: &ServiceInfo = &ServiceInfo::new("Numbers", &[Double::INFO, Half::INFO]);

struct Numbers;

impl Service for Numbers {
    const INFO: &'static ServiceInfo = INFO;
}

struct Double;

impl Method for Double {
    type Api = Numbers;
    type Args = (u32,);
    type Input = ();
    type Reply = u64;
    type Shape = Shape<false>;
    const INFO: &'static MethodInfo = &MethodInfo::new("Numbers", "double", "(u32)->u64");
}

struct Half;

impl Method for Half {
    type Api = Numbers;
    type Args = (u32,);
    type Input = ();
    type Reply = Result<u32, String>;
    type Shape = Shape<true>;
    const INFO: &'static MethodInfo =
        &MethodInfo::new("Numbers", "half", "(u32)->Result<u32,String>").index(1);
}

impl Dispatch for Numbers {
    fn info(&self) -> &'static ServiceInfo {
        INFO
    }

    fn contract(&self) -> TypeId {
        TypeId::of::<Self>()
    }

    fn dispatch(&self, method: u16, input: &mut Input<'_>) -> Started {
        match method {
            0 => input.run::<Double, _, _>(|_, (number,)| async move {
                assert_ne!(number, 13, "unlucky");
                2 * u64::from(number)
            }),
            1 => input.run::<Half, _, _>(|_, (number,)| async move {
                tokio::task::yield_now().await;
                if number % 2 == 0 { Ok(number / 2) } else { Err("odd".to_owned()) }
            }),
            _ => input.unknown(),
        }
    }

    fn lent(&self) -> Arc<dyn Dispatch> {
        Arc::new(Self)
    }
}

fn cx() -> Context {
    Context::detached(Duration::from_secs(1))
}

/// The runner of one method, for a caller with the same types.
struct Bound {
    runner: Box<dyn Runner>,
    method: usize,
    key: [u8; 8],
}

impl Bound {
    fn new(method: usize) -> Self {
        let served = ServedService::new(Arc::new(Numbers));
        let slot = Arc::new(ServiceSlot::default());
        slot.put(Arc::clone(&served));
        let options = ExportOptions::from_contract(INFO);
        let handler = export(&slot, &served, &CallerDirectory::default(), options).handler;

        let key = handler.types_key(method).unwrap();
        Self { runner: handler.runner(method, key).unwrap(), method, key }
    }

    async fn call(&mut self, args: Vec<u8>) -> Result<Answer, HandlerError> {
        let mut call = Some(Incoming {
            method: self.method,
            key: self.key,
            body: args.into(),
            headers: Headers::new(),
            caller: Caller { node: NodeId::from_bytes([1; 32]) },
            lease: CallControl::new(DeadlineBudget::fixed(Instant::now() + Duration::from_secs(1))),
        });
        let poll = |task: &mut std::task::Context<'_>| match call.take() {
            Some(call) => self.runner.start(call, Some(task)),
            None => self.runner.poll(task),
        };
        poll_fn(poll).await
    }
}

async fn run_call(method: usize, args: Vec<u8>) -> Result<Vec<u8>, HandlerError> {
    Ok(Bound::new(method).call(args).await?.body.into())
}

fn encoded(number: u32) -> Vec<u8> {
    let mut out = Vec::new();
    (number,).encode(Format::Postcard, &[], &mut out).unwrap();
    out
}

#[tokio::test]
async fn inbound_call_decodes_its_arguments_runs_the_method_and_encodes_the_reply() {
    let reply = run_call(0, encoded(200)).await.unwrap();
    assert_eq!(<Shape<false> as ShapeOf<u64>>::decode(&reply, Format::Postcard), Ok(400));
    for (number, half) in [(8, Ok(4)), (9, Err("odd".to_owned()))] {
        let reply = run_call(1, encoded(number)).await.unwrap();
        assert_eq!(
            <Shape<true> as ShapeOf<Result<u32, String>>>::decode(&reply, Format::Postcard),
            Ok(half)
        );
    }
}

#[tokio::test]
async fn inbound_call_fails_with_the_panic_message_when_the_method_panics() {
    let fault = run_call(0, encoded(13)).await.unwrap_err();
    assert_matches!(&fault, HandlerError::Panicked(why) if why.contains("unlucky"));
}

#[tokio::test]
async fn inbound_call_is_rejected_when_its_arguments_or_its_method_are_invalid() {
    for args in [vec![], vec![1, 2], vec![0xff; 32]] {
        assert_matches!(run_call(0, args).await, Err(HandlerError::Malformed(_)));
    }
    assert_matches!(run_call(9, encoded(1)).await, Err(HandlerError::Draining));
}

#[tokio::test]
async fn reused_runner_flags_exactly_the_errors_of_its_method() {
    let mut half = Bound::new(1);
    for number in [8, 9, 8, 9, 9, 8] {
        let Answer { body, headers } = half.call(encoded(number)).await.unwrap();
        let result = <Shape<true> as ShapeOf<Result<u32, String>>>::decode(&body, Format::Postcard);
        let is_error = number == 9;
        assert_eq!(result, Ok(if is_error { Err("odd".to_owned()) } else { Ok(4) }));
        assert_eq!((headers.has_field::<MethodError>(), headers.is_blank()), (is_error, !is_error));
    }
}

#[tokio::test]
async fn runner_serves_the_next_call_after_a_panic_or_invalid_arguments() {
    let mut double = Bound::new(0);
    for args in [encoded(13), vec![1, 2]] {
        double.call(args).await.unwrap_err();
        let body = double.call(encoded(200)).await.unwrap().body;
        assert_eq!(<Shape<false> as ShapeOf<u64>>::decode(&body, Format::Postcard), Ok(400));
    }
}

#[test]
fn dispatcher_rejects_the_values_of_another_method() {
    let mut values = CallValues::<Half>::new((1,), ());
    let started = Numbers.dispatch(0, &mut Input::start(cx(), &mut values));
    assert!(matches!(started.0, DispatchResult::Unknown));
    let started = Numbers.dispatch(1, &mut Input::start(cx(), &mut values));
    assert!(matches!(started.0, DispatchResult::Handler(_)));
}
