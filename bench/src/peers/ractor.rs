//! ractor_cluster: actors in two processes, with discovery through a process group.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use bytes::Bytes;
use harness::Failure;
use ractor::rpc::CallResult;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{NodeServer, NodeServerMessage, RactorClusterMessage, client_connect};

use super::{Peer, Served, ServerOptions};

const COOKIE: &str = "for measurements on loopback only";
const GROUP: &str = "echo";
/// The timeout of calls.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the discovery of the group.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a frame; the default is 16 MiB.
const FRAME: u64 = 32 << 20;

/// The messages of the actor.
#[derive(RactorClusterMessage)]
enum EchoMessage {
    #[rpc]
    Echo(Vec<u8>, RpcReplyPort<Vec<u8>>),
}

struct EchoActor;

impl Actor for EchoActor {
    type Msg = EchoMessage;
    type State = ();
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<EchoMessage>,
        _: (),
    ) -> Result<(), ActorProcessingErr> {
        pg::join(GROUP.to_owned(), vec![myself.get_cell()]);
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<EchoMessage>,
        message: EchoMessage,
        _: &mut (),
    ) -> Result<(), ActorProcessingErr> {
        let EchoMessage::Echo(payload, reply) = message;
        let _ = reply.send(payload);
        Ok(())
    }
}

/// A client.
#[derive(Clone)]
pub struct Ractor(ActorRef<EchoMessage>);

/// Starts the node server of this process.
async fn node_server(name: &str, port: u16) -> Result<ActorRef<NodeServerMessage>, Failure> {
    let (cookie, host) = (COOKIE.to_owned(), "localhost".to_owned());
    let server = NodeServer::new(port, cookie, name.to_owned(), host, None, None)
        .with_listen_addr(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .with_max_inbound_frame_size(FRAME);
    Ok(Actor::spawn(None, server, ()).await?.0)
}

impl Peer for Ractor {
    async fn serve(_: ServerOptions) -> Result<Served, Failure> {
        // The node server does not report its port, so pick a free port for it.
        let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let server = node_server("server", free.port()).await?;
        let (parrot, _) = Actor::spawn(None, EchoActor, ()).await?;
        Ok(Served::at(free, (server, parrot)))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        let server = node_server("client", 0).await?;
        client_connect(&server, addr).await?;
        let began = Instant::now();
        loop {
            if let Some(actor) = pg::get_members(&GROUP.to_owned()).pop() {
                return Ok(Self(actor.into()));
            }
            if began.elapsed() > DISCOVERY_TIMEOUT {
                return Err("timed out discovering the process group".into());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        let message_for = |reply| EchoMessage::Echo(payload.to_vec(), reply);
        match self.0.call(message_for, Some(TIMEOUT)).await? {
            CallResult::Success(reply) => Ok(reply.into()),
            CallResult::Timeout => Err("the call timed out".into()),
            CallResult::SenderError => Err("the actor has stopped".into()),
        }
    }
}
