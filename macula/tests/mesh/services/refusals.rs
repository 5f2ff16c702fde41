//! Calls that a handler rejects before or after admission.

use std::sync::Mutex;
use std::sync::mpsc::{Sender, channel};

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

/// A reply body that reports the number of running calls when it has been written to the link.
#[derive(Clone)]
struct SlotCountingBody {
    gate: Arc<Gate>,
    running: Sender<usize>,
}

impl AsRef<[u8]> for SlotCountingBody {
    fn as_ref(&self) -> &[u8] {
        b"reply"
    }
}

impl Drop for SlotCountingBody {
    fn drop(&mut self) {
        // The handler's own copy outlives the receiver.
        let _ = self.running.send(self.gate.running());
    }
}

struct FixedReplyHandler {
    body: SlotCountingBody,
    waits: bool,
}

impl Handler for FixedReplyHandler {
    fn handle(
        &self,
        _: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let (body, waits) = (self.body.clone(), self.waits);
        Box::pin(async move {
            if waits {
                tokio::task::yield_now().await;
            }
            Ok(Bytes::from_owner(body).into())
        })
    }
}

/// On several threads, the caller's next call can arrive as soon as the reply is written.
#[tokio::test(start_paused = true)]
async fn slot_is_free_before_the_reply_is_sent() {
    for waits in [false, true] {
        let (gate, (running, reports)) = (Gate::new(1, 0), channel());
        let method = Method::new("m", 10, KEY, Arc::clone(&gate));
        let handler =
            Arc::new(FixedReplyHandler { body: SlotCountingBody { gate, running }, waits });
        let service = Service::new("Narrow", [method], handler);
        let (server, client) = two(&MemoryNetwork::new(11), Some(service)).await;
        ask(&client, &server, 10).await.unwrap();
        assert_eq!(reports.try_recv(), Ok(0), "waits: {waits}");
    }
}
