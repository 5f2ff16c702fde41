//! The mesh by itself, as a program without services of nebula uses it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use macula::identity::{Cookie, SecretKey};
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, Executed, Failure, Fault, Handler, Headers, Incoming, Method, Request, Response,
    Service, Term,
};
use macula::{MemberEvent, MemoryNetwork, Mesh, MeshBuilder};
use tokio::time::Instant;

struct Echo;

impl Handler for Echo {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, Fault>> + Send>> {
        let Incoming { method, body, headers, caller, lease } = call;
        Box::pin(async move {
            let _ = (method, caller.node, lease.deadline());
            match body.is_empty() {
                true => Err(Fault::Malformed("nothing".into())),
                false => Ok(Answer { body, headers }),
            }
        })
    }
}

const METHOD: u64 = 77;
const KEY: [u8; 8] = *b"echoecho";

fn builder(network: &MemoryNetwork, number: u8) -> MeshBuilder {
    let addr = |number| format!("10.0.0.{number}:1").parse().unwrap();
    let mesh = Mesh::builder(format!("n{number}")).tag("db").realm("compat");
    let mesh = mesh
        .cookie(Cookie::new("of the programs of users").unwrap())
        .identity(SecretKey::generate());
    let mesh = mesh.memory(network.clone(), addr(number)).join_timeout(Duration::from_secs(5));
    if number > 1 { mesh.seed("10.0.0.1:1") } else { mesh }
}

#[tokio::test(start_paused = true)]
async fn a_call_over_the_mesh() {
    let network = MemoryNetwork::new(1);
    let echo = Method::new("echo", METHOD, KEY, Gate::new(8, 8)).spawned(false);
    let echo =
        Service::new("Echo", [echo], Arc::new(Echo)).version("1.0.0").class("x").metadata("a", "b");
    let server = builder(&network, 1).service(echo).start().await.unwrap();
    let mut members = server.watch_members();
    let client = builder(&network, 2).start().await.unwrap();
    assert!(matches!(members.recv().await, Ok(MemberEvent::Up(id)) if id == client.id()));
    while client.view().providers(METHOD).is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let request = |body: &'static [u8]| Request {
        method: METHOD,
        key: KEY,
        body: Bytes::from_static(body),
        headers: Headers::new(),
        term: Term::fixed(Instant::now() + Duration::from_secs(1)),
        moved: None,
        sent: None,
        leave_if_silent: false,
    };
    let Response { result, headers, load: _, term: _ } =
        client.call_to(server.id(), request(b"hello")).await;
    assert_eq!((result, headers.len()), (Ok(Bytes::from_static(b"hello")), 0));
    let failed = client.call_to(server.id(), request(b"")).await.result.unwrap_err();
    match failed.executed() {
        Executed::No | Executed::Yes | Executed::Unknown => {}
    }
    assert!(matches!(failed, Failure::Malformed(_)), "{failed}");
    let record = client.record(&server.id()).unwrap();
    assert_eq!((record.name.as_str(), record.services[0].name.as_str()), ("n1", "Echo"));
    client.shutdown(Duration::ZERO).await;
    server.shutdown(Duration::ZERO).await;
}
