//! The lookups of the benchmark `dht` on libp2p-kad, over TCP with Noise and yamux.
//!
//! With so few servers, Kademlia stores every record on each of them, and needs one hop. A lookup
//! asks one server at a time and ends at its first result, which is its fastest configuration.

use std::num::NonZeroUsize;

use harness::Failure;
use harness::args::Args;
use harness::lookups::{ROUNDS, SERVERS, Samples, keys};
use harness::orders::{carry_out, ready};
use harness::process::Process;
use libp2p::futures::StreamExt;
use libp2p::kad::store::{MemoryStore, RecordStore};
use libp2p::kad::{self, GetProvidersOk, ProviderRecord, QueryResult, RecordKey};
use libp2p::swarm::SwarmEvent;
use libp2p::{SwarmBuilder, noise, tcp, yamux};

type Swarm = libp2p::Swarm<kad::Behaviour<MemoryStore>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let mut args = Args::new(std::env::args().skip(1));
    let is_server = args.flag("--server");
    args.end()?;
    let mut config = kad::Config::new(kad::PROTOCOL_NAME);
    config.set_parallelism(NonZeroUsize::MIN);
    let swarm = SwarmBuilder::with_new_identity().with_tokio();
    let swarm = swarm.with_tcp(
        tcp::Config::new().nodelay(true),
        noise::Config::new,
        yamux::Config::default,
    )?;
    let swarm = swarm.with_behaviour(|key| {
        let id = key.public().to_peer_id();
        kad::Behaviour::with_config(id, MemoryStore::new(id), config)
    })?;
    if is_server { serve(swarm.build()).await } else { measure(swarm.build()).await }
}

async fn serve(mut swarm: Swarm) -> Result<(), Failure> {
    let id = *swarm.local_peer_id();
    swarm.behaviour_mut().set_mode(Some(kad::Mode::Server));
    for key in (0..SERVERS).flat_map(keys) {
        swarm.behaviour_mut().store_mut().add_provider(ProviderRecord::new(
            RecordKey::new(&key),
            id,
            Vec::new(),
        ))?;
    }
    swarm.listen_on("/ip4/127.0.0.1/tcp/0".parse()?)?;
    let mut orders =
        tokio::task::spawn_blocking(|| carry_out(|_, _| Err("a server takes no orders".into())));
    loop {
        tokio::select! {
            ended = &mut orders => return ended?,
            event = swarm.select_next_some() => {
                if let SwarmEvent::NewListenAddr { address, .. } = event {
                    ready(&format!("{id} {address}"))?;
                }
            }
        }
    }
}

async fn measure(mut swarm: Swarm) -> Result<(), Failure> {
    let mut servers = Vec::new();
    for _ in 0..SERVERS {
        let mut server = Process::start(&["--server"])?;
        let line = server.line()?;
        let (id, address) = line.trim().split_once(' ').ok_or("the server has no address")?;
        swarm.behaviour_mut().add_address(&id.parse()?, address.parse()?);
        servers.push(server);
    }
    let ids = Vec::from_iter(servers.iter().map(Process::id));
    Samples::default().round(&ids, async |key| look_up(&mut swarm, key).await).await?;
    let mut samples = Samples::default();
    for _ in 0..ROUNDS {
        samples.round(&ids, async |key| look_up(&mut swarm, key).await).await?;
    }
    samples.print("libp2p-kad");
    Ok(())
}

async fn look_up(swarm: &mut Swarm, key: &str) -> Result<usize, Failure> {
    let query = swarm.behaviour_mut().get_providers(RecordKey::new(&key));
    loop {
        if let SwarmEvent::Behaviour(kad::Event::OutboundQueryProgressed { id, result, .. }) =
            swarm.select_next_some().await
            && let QueryResult::GetProviders(result) = result
            && id == query
        {
            if let Some(mut query) = swarm.behaviour_mut().query_mut(&id) {
                query.finish();
            }
            return Ok(match result? {
                GetProvidersOk::FoundProviders { providers, .. } => providers.len(),
                GetProvidersOk::FinishedWithNoAdditionalRecord { .. } => 0,
            });
        }
    }
}
