//! Tests calls over a link without a mesh, membership or directory.

mod links;

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::*;
use crate::identity::tls::TlsIdentity;
use crate::identity::{Cookie, Member, NodeId, Realm, SecretKey};
use crate::io::CallSpawner;
use crate::rpc::admission::Gate;
use crate::rpc::client::ChannelProvider;
use crate::rpc::logic::service_table::ServiceTable;
use crate::rpc::{
    Answer, DeadlineBudget, Executed, Handler, HandlerError, Headers, Incoming, Method, Request,
    ResponseFuture, Service, VectoredRequest,
};
use crate::transport::authentication as admission;
use crate::transport::endpoint::Endpoint;
use crate::trust::policy::TrustPolicy;
use crate::trust::store::TrustStore;
use crate::util::log_throttle::PeerLogThrottle;
use crate::wire::{Introduction, Message};
use crate::{Limits, MemoryNetwork};

const KEY: [u8; 8] = *b"a shape!";

struct Echo;

impl Handler for Echo {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        Box::pin(async move { Ok(call.body.into()) })
    }
}

/// A node that only sends and handles calls.
struct Peer {
    key: SecretKey,
    trust: Arc<TrustStore>,
    endpoint: Endpoint,
    me: Member,
    server: Arc<RpcServer>,
}

struct CallsOnly;

impl ControlMessageHandler for CallsOnly {
    fn message(&self, _: &Arc<Channel>, _: Message) {}
    fn datagram(&self, _: &Arc<Channel>, _: Bytes) {}
    fn closed(&self, _: &Arc<Channel>) {}
}

/// A connector with one channel.
struct OneChannel(Arc<Channel>);

impl ChannelProvider for OneChannel {
    fn channel(&self, node: &NodeId) -> Option<Arc<Channel>> {
        (self.0.link.peer.id == *node && self.0.is_open()).then(|| self.0.clone())
    }

    fn connect(self: Arc<Self>, _: NodeId) -> BoxFuture<'static, Result<Arc<Channel>, RpcError>> {
        async { Err(RpcError::Unreachable("the test has only one connection".into())) }.boxed()
    }

    fn max_body(&self) -> usize {
        self.0.server.limits.max_body
    }
}

impl Peer {
    fn new(network: &MemoryNetwork, host: u8, services: &[Arc<Service>]) -> Self {
        let (key, limits) = (SecretKey::generate(), Limits::default());
        let addr = SocketAddr::from(([10, 0, 0, host], 7000));
        let identity = TlsIdentity::new(&key);
        let cookies = vec![Realm::new("test", Cookie::new("of a test").unwrap()).unwrap()];
        let services = ServiceTable::new(services).unwrap();
        let trust =
            Arc::new(TrustStore::new(TrustPolicy { cookies, ..TrustPolicy::new("test") }, true));
        Self {
            trust: Arc::clone(&trust),
            endpoint: Endpoint::bind(addr, Some(network), &identity, &limits, None).unwrap(),
            me: Member { id: key.id(), addr, generation: 1 },
            server: Arc::new(RpcServer::new(
                limits,
                services,
                CallSpawner::default(),
                Arc::<PeerLogThrottle>::default(),
                trust,
                crate::rpc::signed::CallVerifier::new(&key.id(), "test", Default::default()),
            )),
            key,
        }
    }

    fn introduction(&self) -> Introduction {
        Introduction::new(self.me, false)
    }

    async fn accept(&self) -> Arc<Channel> {
        let incoming = self.endpoint.accept().await.unwrap();
        let connection = self.endpoint.admit(incoming).unwrap().await.unwrap();
        let admitted = admission::listen(&connection, &self.trust, &self.introduction()).await;
        let (link, stream) = PeerLink::new(connection, admitted.unwrap(), false, None);
        Channel::start(link, stream, self.server.clone(), Box::new(CallsOnly))
    }

    async fn dial(&self, peer: &Self) -> Arc<Channel> {
        let connecting = self.endpoint.connect(peer.me.addr, Some(peer.me.id)).unwrap();
        let connection = connecting.await.unwrap();
        let admitted = admission::dial(&connection, &self.trust, &self.introduction()).await;
        let (link, stream) = PeerLink::new(connection, admitted.unwrap(), true, None);
        Channel::start(link, stream, self.server.clone(), Box::new(CallsOnly))
    }
}

fn request(body: Vec<u8>) -> VectoredRequest {
    let request = Request {
        method: 1,
        key: KEY,
        body: body.into(),
        term: DeadlineBudget::fixed(Instant::now() + Duration::from_secs(5)),
        headers: Headers::new(),
        moved: None,
        sent: None,
        leave_if_silent: false,
        is_paced: false,
    };
    VectoredRequest { request, tail: Vec::new() }
}

#[tokio::test(start_paused = true)]
async fn calls_work_over_a_bare_link_without_a_mesh() {
    let network = MemoryNetwork::new(1);
    let method = Method::new("echo", 1, KEY, Gate::new(64, 64));
    let service = Service::new("Echo", [method], Arc::new(Echo));
    let server = Peer::new(&network, 1, &[Arc::new(service)]);
    let client = Peer::new(&network, 2, &[]);
    let (accepted, dialled) = tokio::join!(server.accept(), client.dial(&server));

    let connector = Arc::new(OneChannel(dialled));
    // A small request on the lane, and a large one on a dedicated stream.
    for length in [10, 100_000] {
        let call = ResponseFuture::new(connector.clone(), server.me.id, request(vec![7; length]));
        assert_eq!(call.await.result.unwrap().len(), length);
    }

    // The client does not serve the method.
    let connector = Arc::new(OneChannel(accepted.clone()));
    let call = ResponseFuture::new(connector.clone(), client.me.id, request(Vec::new()));
    assert_eq!(call.await.result, Err(RpcError::UnknownMethod));

    accepted.close_gracefully(false).await;
    let call = ResponseFuture::new(connector, client.me.id, request(Vec::new()));
    assert_eq!(call.await.result.unwrap_err().executed(), Executed::No);
}
