use std::any::TypeId;
use std::assert_matches;
use std::time::Duration;

use nebula_codec::Format;

use super::*;
use crate::contract::info::ServiceInfo;
use crate::contract::payload::args::Args;
use crate::contract::payload::method::{Method, Service};
use crate::contract::payload::shape::{Shape, ShapeOf};
use crate::contract::payload::values::CallValues;
use crate::serve::dispatch::Dispatch;
use crate::serve::input::{DispatchResult, Input, Started};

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

async fn run_call(method: u16, args: Vec<u8>) -> Result<Vec<u8>, HandlerError> {
    let served = ServedService::new(Arc::new(Numbers));
    let answer = match start_call(
        served,
        method,
        cx(),
        CallEncoding::SameTypes,
        &args.into(),
        Some(Waker::noop()),
    )? {
        Handled::Done(answer) => answer,
        Handled::Running(running) => running.await,
    };
    Ok(answer?.body.into())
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
    assert_matches!(run_call(9, encoded(1)).await, Err(HandlerError::Malformed(_)));
}

#[test]
fn dispatcher_rejects_the_values_of_another_method() {
    let mut values = CallValues::<Half>::new((1,), ());
    let started = Numbers.dispatch(0, &mut Input::start(cx(), &mut values));
    assert!(matches!(started.0, DispatchResult::Unknown));
    let started = Numbers.dispatch(1, &mut Input::start(cx(), &mut values));
    assert!(matches!(started.0, DispatchResult::Handler(_)));
}
