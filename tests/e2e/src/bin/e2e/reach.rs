//! Nodes for `tests/processes/nat.rs`, which runs them on machines behind NATs:
//!
//! | arguments | what it does |
//! |---|---|
//! | `relay ADDRESS` | relays for the others, until it is killed |
//! | `tcp-relay ADDRESS TCP_ADDRESS` | also relays over TCP, and is the Raft voter |
//! | `member NAME OTHER SEEDS` | exercises all features with the other member, and prints [two lines](member) |
//! | `proxy ADDRESS RELAY` | an HTTP proxy that requires a login, and allows only the relay's host name |
//! | `serve SEEDS` | serves, until it is killed |
//! | `lan COOKIE SECONDS` | discovers other nodes on the local network, and prints how long that took |
//! | `call SEEDS SECONDS` | calls the server repeatedly, and prints one line of [statistics](CallStats) |
//!
//! SEEDS is a comma-separated list of addresses.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use nebula::call::Path;
use nebula::nodes::RelayLimits;
use nebula::prelude::*;
use nebula::shared::{Key, Set};
use nebula::{NodeBuilder, event};
use nebula_voter::Voter;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

const COOKIE: &str = "the cookie of this test";
/// The delay between calls.
const CALL_INTERVAL: Duration = Duration::from_millis(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the large body, whose echo is timed on each path.
const LARGE: usize = 1 << 20;

#[service(global)]
trait Echo {
    #[api(idempotent)]
    async fn echo(&self, body: Vec<u8>) -> Vec<u8>;
}

struct EchoServer;

impl Echo for EchoServer {
    async fn echo(&self, body: Vec<u8>) -> Vec<u8> {
        body
    }
}

fn builder(name: &str, seeds: &str) -> NodeBuilder {
    let node = Node::builder(name).realm("reach").cookie(COOKIE).local_discovery(false);
    let node = node.seeds_from_env(false);
    seeds.split(',').filter(|seed| !seed.is_empty()).fold(node, NodeBuilder::seed)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let began = Instant::now();
    let log = std::env::var("RUST_LOG").unwrap_or_else(|_| "warn".to_owned());
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(log).init();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["relay", addr, ref advertised @ ..] => {
            let mut node = builder("relay", "").listen(addr.parse()?);
            if let [advertised] = advertised {
                node = node.advertise(advertised.parse()?);
            }
            let _node = node.relay(RelayLimits::default()).start().await?;
            std::future::pending().await
        }
        ["tcp-relay", addr, tcp] => {
            let node = builder("relay", "").listen(addr.parse()?).relay_tcp(tcp.parse()?);
            let node = node.start().await?;
            Voter::in_memory().start_on(&node).await?;
            std::future::pending().await
        }
        ["member", name, other, seeds] => {
            let node = builder(name, seeds).serve(EchoServer).start().await?;
            member(&node, name, other).await
        }
        ["proxy", addr, relay] => proxy(addr, relay.parse()?).await,
        ["serve", seeds] => {
            let _node = builder("server", seeds).serve(EchoServer).start().await?;
            std::future::pending().await
        }
        ["lan", cookie, seconds] => {
            let limit = Duration::from_secs(seconds.parse()?);
            let name = format!("lan-{}", std::process::id());
            let node = builder(&name, "").cookie(cookie).lan(true).start().await?;
            while node.nodes().len() < 2 && began.elapsed() < limit {
                sleep(CALL_INTERVAL).await;
            }
            let (found, took) = (node.nodes().len() - 1, began.elapsed().as_secs_f64() * 1e3);
            println!("found={found} after={took:.1} refused={}", node.mesh().refusals().len());
            // The other node may still be discovering.
            sleep(limit.saturating_sub(began.elapsed())).await;
            Ok(())
        }
        ["call", seeds, seconds] => {
            let node = builder("caller", seeds).start().await?;
            let figures = call(&node, began, Duration::from_secs(seconds.parse()?)).await?;
            println!("{figures}");
            Ok(())
        }
        _ => Err("invalid arguments; see the table in tests/e2e/src/bin/e2e/reach.rs".into()),
    }
}

/// The caller's statistics. Times are relative to the start of its process.
#[derive(Debug, Default)]
struct CallStats {
    first_reply: Option<Duration>,
    /// When a direct path first existed.
    direct: Option<Duration>,
    failed: u32,
    longest_silence: Duration,
    /// The time to echo a large body, per path.
    large: [Option<Duration>; 2],
    is_direct: bool,
}

impl std::fmt::Display for CallStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = |time: Option<Duration>| {
            time.map_or_else(|| "-".to_owned(), |time| format!("{:.1}", time.as_secs_f64() * 1e3))
        };
        let [relayed, direct] = self.large.map(ms);
        let Self { first_reply, direct: direct_after, failed, longest_silence, .. } = self;
        write!(
            f,
            "first={} direct={} failed={failed} silence={} relayed_mb={relayed} direct_mb={direct} ends={}",
            ms(*first_reply),
            ms(*direct_after),
            ms(Some(*longest_silence)),
            if self.is_direct { "direct" } else { "relayed" },
        )
    }
}

async fn call(node: &Node, began: Instant, time: Duration) -> nebula::Result<CallStats> {
    let client = EchoClient::new(node);
    let (mut figures, mut last) = (CallStats::default(), None::<Instant>);
    while began.elapsed() < time {
        let answer = client.echo(vec![7; 64]).timeout(CALL_TIMEOUT).await;
        match answer {
            Ok(_) => {
                figures.first_reply.get_or_insert_with(|| began.elapsed());
                let silence = last.map_or(Duration::ZERO, |last| last.elapsed());
                figures.longest_silence = figures.longest_silence.max(silence);
                last = Some(Instant::now());
            }
            Err(error) => {
                eprintln!("{error:#}");
                figures.failed += 1;
            }
        }
        let is_direct = path(node) == Some(Path::Direct);
        if is_direct {
            figures.direct.get_or_insert_with(|| began.elapsed());
        }
        figures.is_direct = is_direct;
        let large = &mut figures.large[usize::from(is_direct)];
        if large.is_none() {
            let sent = Instant::now();
            if client.echo(vec![7; LARGE]).timeout(CALL_TIMEOUT).await.is_ok()
                && path(node) == Some(if is_direct { Path::Direct } else { Path::Relayed })
            {
                *large = Some(sent.elapsed());
            }
            last = Some(Instant::now());
        }
        sleep(CALL_INTERVAL).await;
    }
    Ok(figures)
}

/// The path to the server.
fn path(node: &Node) -> Option<Path> {
    Some(if path_to(node, "server")? == "relayed" { Path::Relayed } else { Path::Direct })
}

fn path_to(node: &Node, name: &str) -> Option<&'static str> {
    let view = node.mesh().view();
    let mut nodes = view.nodes().iter();
    let peer =
        nodes.find(|node| node.record.as_ref().is_some_and(|it| it.name.starts_with(name)))?;
    Some(match node.mesh().path(&peer.id)? {
        macula::PeerPath::Relayed(_) => "relayed",
        macula::PeerPath::Tcp(_) => "tcp",
        _ => "udp",
    })
}

#[event]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Greeting(String);

const GREETED: Key<Set<String>> = Key::new("greeted");

/// Prints a line once a call, an event, shared state and a lock have worked, with the paths that
/// they took. Then calls until both paths are UDP, and prints a second line.
async fn member(node: &Node, name: &str, other: &str) -> Result<(), Box<dyn Error>> {
    let mut greetings = node.subscribe::<Greeting>().await?;
    let greeted = node.shared(GREETED);
    let greet = async {
        while !greeted.contains(name) {
            node.publish(Greeting(name.to_owned())).await?;
            sleep(50 * CALL_INTERVAL).await;
        }
        Ok::<_, nebula::Error>(())
    };
    let listen = async {
        while greetings.next().await.and_then(Result::ok).is_none_or(|it| it.0 != other) {}
        greeted.insert(other.to_owned())?;
        Ok::<_, nebula::Error>(())
    };
    tokio::try_join!(greet, listen)?;
    let lock = node.lock("turn").await?;
    let token = lock.token();
    let client = EchoClient::new(node);
    let other_node: nebula::Selector = format!("@{other}").parse()?;
    let echo = || client.echo(vec![7; 64]).on(other_node.clone()).timeout(CALL_TIMEOUT * 4);
    echo().await?;
    lock.release().await;
    let ways = || ["relay", other].map(|peer| path_to(node, peer).unwrap_or("none"));
    println!("token={token} relay={} other={}", ways()[0], ways()[1]);
    while ways() != ["udp"; 2] {
        echo().await?;
        sleep(10 * CALL_INTERVAL).await;
    }
    println!("relay={} other={}", ways()[0], ways()[1]);
    std::future::pending().await
}

/// Closes each connection after two seconds.
async fn proxy(addr: &str, relay: SocketAddr) -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind(addr).await?;
    loop {
        let mut client = BufReader::new(listener.accept().await?.0);
        tokio::spawn(async move {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await? > 0 {}
            // The login is `till:se@cret`.
            if !head.contains("Proxy-Authorization: Basic dGlsbDpzZUBjcmV0\r\n") {
                return client.write_all(b"HTTP/1.1 407 Login\r\n\r\n").await;
            }
            if !head.starts_with("CONNECT relay.invalid:443 ") {
                return client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await;
            }
            let mut server = TcpStream::connect(relay).await?;
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
            let copy = copy_bidirectional(&mut client, &mut server);
            tokio::time::timeout(Duration::from_secs(2), copy).await?.map(drop)
        });
    }
}
