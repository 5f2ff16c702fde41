//! Requests and replies whose body consists of several chunks.

use macula::{Limits, Transport};

use super::links::{call_until_on, numbered};
use super::*;

const MAX_BODY: usize = 1 << 20;
/// The methods of [`Chunks`].
const ECHO: u64 = 1;
const TWICE: u64 = 2;
const FAIL: u64 = 3;

/// Replies with the request's body in chunks.
struct Chunks;

impl Handler for Chunks {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let (method, mut rest) = (call.method as u64 + 1, call.body.clone());
        let first = if method == TWICE { call.body } else { rest.split_to(rest.len() / 3) };
        let body = call.lease.reply_vectored(first, split(&rest));
        let failure = HandlerError::Unwritable("on purpose".to_owned());
        Box::pin(async move { if method == FAIL { Err(failure) } else { Ok(body.into()) } })
    }
}

/// Splits a body into chunks of unequal length, of which one is empty.
fn split(body: &Bytes) -> Vec<Bytes> {
    let (short, long) = (body.len() / 100, body.len() / 2);
    vec![body.slice(..short), Bytes::new(), body.slice(short..long), body.slice(long..)]
}

/// Starts a server and a client that use this transport. Only the server limits bodies.
async fn two_on(transport: Transport) -> (Mesh, Mesh) {
    let method = |id| Method::new(format!("m{id}"), id, KEY, Gate::new(16, 0));
    let service = Service::new("Chunks", [ECHO, TWICE, FAIL].map(method), Arc::new(Chunks));
    let (network, mut limits) = (MemoryNetwork::new(1), Limits::default());
    limits.max_body = MAX_BODY;
    let server = builder(&network, "server", 1).service(service).limits(limits);
    let server = server.tcp_links(transport == Transport::Tcp).start().await.unwrap();
    let client = builder(&network, "client", 2).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    call_until_on(transport, &client, &server).await;
    (server, client)
}

async fn call(from: &Mesh, to: &Mesh, method: u64, body: &Bytes) -> Result<Bytes, RpcError> {
    from.call_vectored(to.id(), request(method, Bytes::new()), split(body), None).await.result
}

#[tokio::test(start_paused = true)]
async fn chunks_arrive_as_one_body() {
    for transport in [Transport::Quic, Transport::Tcp] {
        let (server, client) = two_on(transport).await;
        for length in [0, 5000, 60_000, 100_000, 400_000] {
            let body = numbered(1, length);
            assert!(call(&client, &server, ECHO, &body).await.unwrap() == body, "{length}");
            let (first, tail) = (request(ECHO, body.slice(..4)), split(&body.slice(4..)));
            let opened = client.open_vectored(server.id(), first, tail, None).await;
            assert!(opened.result.unwrap() == body, "{length}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn max_body_applies_to_the_total_length() {
    for transport in [Transport::Quic, Transport::Tcp] {
        let (server, client) = two_on(transport).await;
        let (over, limit) = (Bytes::from(vec![7; MAX_BODY + 1]), MAX_BODY);
        let too_large = Err(RpcError::RequestTooLarge { limit });
        assert_eq!(call(&server, &client, ECHO, &over).await, too_large, "the caller's limit");
        let far_over = Bytes::from(vec![7; 2 * MAX_BODY]);
        assert_eq!(call(&client, &server, ECHO, &far_over).await, too_large);
        let reply = call(&client, &server, TWICE, &over.slice(..=MAX_BODY / 2)).await;
        assert_eq!(reply, Err(RpcError::ReplyTooLarge { limit }));
        let reply = call(&client, &server, TWICE, &over.slice(..MAX_BODY / 2)).await;
        assert_eq!(reply.unwrap().len(), MAX_BODY);
    }
}

#[tokio::test(start_paused = true)]
async fn chunks_of_a_failed_handler_are_not_sent() {
    let (server, client) = two_on(Transport::Quic).await;
    let failure = call(&client, &server, FAIL, &numbered(1, 5000)).await;
    assert_eq!(failure, Err(RpcError::ReplyUnwritable("on purpose".to_owned())));
}
