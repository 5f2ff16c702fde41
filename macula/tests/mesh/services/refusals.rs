//! Calls that a handler rejects before or after admission.

use std::sync::Mutex;

use macula::rpc::{MAX_DENIED_BYTES, Phase};

use super::*;

/// Rejects each call with the same error, before or after admission.
struct Strict {
    fault: Mutex<HandlerError>,
    at_the_door: AtomicBool,
}

struct RejectingHandler(Arc<Strict>);

impl Handler for RejectingHandler {
    fn handle(
        &self,
        _: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        Box::pin(std::future::ready(Err(self.0.fault.lock().unwrap().clone())))
    }

    fn refuses(&self, _: usize) -> Option<HandlerError> {
        let fault = self.0.fault.lock().unwrap().clone();
        self.0.at_the_door.load(Ordering::SeqCst).then_some(fault)
    }
}

#[tokio::test(start_paused = true)]
async fn caller_learns_why_a_handler_rejected_its_call_and_that_nothing_ran() {
    let network = MemoryNetwork::new(11);
    let strict = Arc::new(Strict {
        fault: Mutex::new(HandlerError::Draining),
        at_the_door: AtomicBool::new(false),
    });
    let method = Method::new("m", 10, KEY, Gate::new(1, 0));
    let service = Service::new("Strict", [method], Arc::new(RejectingHandler(strict.clone())));
    let (server, client) = two(&network, Some(service)).await;
    let retry_after = Duration::from_millis(1500);
    let most = Bytes::from(vec![7; MAX_DENIED_BYTES]);
    let over = Bytes::from(vec![7; MAX_DENIED_BYTES + 1]);
    let said = Bytes::from_static(b"\x03\xffcode");
    for (fault, failure) in [
        (HandlerError::Draining, RpcError::Draining),
        (HandlerError::Denied(Bytes::new()), RpcError::Denied(Bytes::new())),
        (HandlerError::Denied(said.clone()), RpcError::Denied(said)),
        (HandlerError::Denied(most.clone()), RpcError::Denied(most)),
        (HandlerError::Denied(over), RpcError::Denied(Bytes::new())),
        (HandlerError::Overloaded { retry_after }, RpcError::Overloaded { retry_after }),
        (HandlerError::Expired, RpcError::Deadline { phase: Phase::Queue }),
    ] {
        for at_the_door in [false, true] {
            *strict.fault.lock().unwrap() = fault.clone();
            strict.at_the_door.store(at_the_door, Ordering::SeqCst);
            let refused = ask(&client, &server, 10).await.unwrap_err();
            assert_eq!((refused.executed(), refused), (Executed::No, failure.clone()));
        }
    }
    assert_eq!(server.serving(), 0);
}
