//! Headers of requests and replies.

use std::sync::Mutex;

use macula::Limits;
use macula::rpc::{MAX_FIELDS_BYTES, MAX_HEADERS, MAX_HEADERS_BYTES, Reason, Response};

use super::*;

const ECHO: u64 = 10;
const FAILS: u64 = 11;

/// Echoes the body, and the headers with reversed keys, once `may_end` allows it.
#[derive(Default)]
struct Recorder {
    received: Mutex<Vec<Headers>>,
    may_end: Option<Semaphore>,
}

struct RecordingHandler(Arc<Recorder>);

impl Handler for RecordingHandler {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let recorder = self.0.clone();
        Box::pin(async move {
            if let Some(may_end) = &recorder.may_end {
                may_end.acquire().await.unwrap().forget();
            }
            let headers = returned(&call.headers);
            recorder.received.lock().unwrap().push(call.headers);
            match call.method {
                0 => Ok(Answer { body: call.body, headers }),
                _ => Err(HandlerError::Malformed("on purpose".into())),
            }
        })
    }
}

/// The headers of the reply: the same values under reversed keys, and the same field.
fn returned(headers: &Headers) -> Headers {
    let mut returned = Headers::new();
    if let Some(reason) = headers.field::<Reason>() {
        assert!(returned.set_field(&reason));
    }
    for (key, value) in headers.iter() {
        returned.insert(&key.chars().rev().collect::<String>(), value).unwrap();
    }
    returned
}

fn recording_service(recorder: &Arc<Recorder>, gate: Arc<Gate>) -> Service {
    let method = |name, id| Method::new(name, id, KEY, gate.clone());
    Service::new(
        "Told",
        [method("echo", ECHO), method("fails", FAILS)],
        Arc::new(RecordingHandler(recorder.clone())),
    )
}

fn some() -> Headers {
    let mut headers = Headers::new();
    headers
        .insert("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
        .unwrap();
    headers.insert("tenant", "Zürich").unwrap();
    headers
}

/// Includes one value of the maximum length.
fn token() -> Headers {
    let mut headers = some();
    headers.insert("authorization", &"t".repeat(8 << 10)).unwrap();
    headers
}

/// The maximum number of headers, at the maximum total length, and the longest field.
fn most() -> Headers {
    let mut headers = Headers::new();
    for n in 0..MAX_HEADERS {
        let room = MAX_HEADERS_BYTES / MAX_HEADERS - 3 - "k-10".len();
        headers.insert(&format!("k-{}", n + 10), &"v".repeat(room)).unwrap();
    }
    headers.insert("one-more", "").unwrap_err();
    // The tag, the variant and two lengths take six bytes.
    assert!(headers.set_field(&Reason::Unavailable("r".repeat(MAX_FIELDS_BYTES - 6))));
    headers
}

async fn call_with_headers(from: &Mesh, to: &Mesh, headers: &Headers, body: &Bytes) -> Response {
    let request = Request { headers: headers.clone(), ..request(ECHO, body.clone()) };
    from.call_to(to.id(), request).await
}

#[tokio::test(start_paused = true)]
async fn headers_round_trip_with_bodies_of_any_size() {
    let network = MemoryNetwork::new(8);
    let recorder = Arc::new(Recorder::default());
    let (server, client) =
        two(&network, Some(recording_service(&recorder, Gate::new(16, 0)))).await;
    for size in [0, 1, 32 << 10, (32 << 10) + 1, 1 << 20] {
        let body = Bytes::from(vec![7; size]);
        for headers in [Headers::new(), some(), token(), most()] {
            let response = call_with_headers(&client, &server, &headers, &body).await;
            assert_eq!(response.result.unwrap(), body, "{size} bytes");
            assert_eq!(response.headers, returned(&headers), "{size} bytes");
            assert_eq!(recorder.received.lock().unwrap().pop(), Some(headers));
        }
    }
    // A failed call returns no headers.
    let failing = Request { headers: some(), ..request(FAILS, "") };
    let failed = client.call_to(server.id(), failing).await;
    assert_eq!(failed.result, Err(RpcError::Malformed("on purpose".into())));
    assert!(failed.headers.is_empty());
    assert_eq!(recorder.received.lock().unwrap().pop(), Some(some()));
}

#[tokio::test(start_paused = true)]
async fn longest_headers_fit_with_the_longest_body() {
    let network = MemoryNetwork::new(9);
    let mut limits = Limits::default();
    limits.max_body = 100_000;
    let server = builder(&network, "server", 1).limits(limits.clone());
    let server = server.service(recording_service(&Arc::default(), Gate::new(16, 0)));
    let server = server.start().await.unwrap();
    let client = builder(&network, "client", 2).limits(limits).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    let most = most();
    let body = Bytes::from(vec![7; 100_000]);
    until(&client, PATIENCE, "the service is known", |mesh| {
        !mesh.view().providers(ECHO).is_empty()
    })
    .await;
    let response = call_with_headers(&client, &server, &most, &body).await;
    assert_eq!(response.result.map(|body| body.len()), Ok(body.len()));
    assert_eq!(response.headers, returned(&most));
}

#[tokio::test(start_paused = true)]
async fn queued_call_keeps_its_headers() {
    let network = MemoryNetwork::new(10);
    let recorder = Arc::new(Recorder { may_end: Some(Semaphore::new(0)), ..Recorder::default() });
    let (server, client) = two(&network, Some(recording_service(&recorder, Gate::new(1, 1)))).await;
    let calls = [some(), most()].map(|headers| {
        let (client, server) = (client.clone(), server.clone());
        tokio::spawn(async move {
            call_with_headers(&client, &server, &headers, &Bytes::new()).await.headers
        })
    });
    let both = async {
        while server.serving() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, both).await.unwrap();
    recorder.may_end.as_ref().unwrap().add_permits(2);
    for (call, sent) in calls.into_iter().zip([some(), most()]) {
        assert_eq!(call.await.unwrap(), returned(&sent));
    }
}
