//! Resolves a seed to its current addresses.
//!
//! DNS answers are only hints: the node at an address must still prove that it belongs to the
//! realm.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::time::Duration;
use std::{fmt, io};

use futures_util::stream::{self, StreamExt};
use nebula_util::text::Safe;
use rand::rngs::StdRng;
use tokio::time::{Instant, timeout, timeout_at};

use super::lookups::HostLookups;
use super::seed::{DEFAULT_PORT, SeedLocation, SrvRecord, order_srv_records, parse_host_name};
use crate::join::Seed;
use crate::limits::MAX_SEED_ADDRS;

/// Total timeout for the lookups of one seed.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The part of `LOOKUP_TIMEOUT` for the SRV query. Some servers never answer queries for unknown
/// names.
const SRV_TIMEOUT: Duration = Duration::from_millis(2500);
/// The part of `LOOKUP_TIMEOUT` for resolving SRV targets, and how many are resolved concurrently.
/// Each lookup may need a thread.
const HOSTS_TIMEOUT: Duration = Duration::from_millis(2400);
const MAX_CONCURRENT_HOSTS: usize = 8;

/// The answer of a resolver.
pub(crate) type ResolveFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Resolves names. Tests use a table instead of DNS.
pub(crate) trait NameResolver: fmt::Debug + Send + Sync {
    /// Returns the IPv4 and IPv6 addresses of a host, best first.
    fn addresses<'a>(&'a self, host: &'a str, port: u16) -> ResolveFuture<'a, Vec<SocketAddr>>;

    /// Returns the SRV records of a service such as `_macula._udp.example`. Returns an empty list
    /// if there are none, or if this resolver does not support SRV records.
    fn srv_records<'a>(&'a self, name: &'a str) -> ResolveFuture<'a, Vec<SrvRecord>>;

    /// Returns whether this host's lookup is queued behind others.
    fn is_queued(&self, _host: &str) -> bool {
        false
    }
}

/// An error resolving a seed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SeedLookupError {
    #[error("cannot resolve the host name: {0}")]
    Failed(#[source] io::Error),
    #[error("host name resolves to no address")]
    NoAddress,
    #[error("DNS reports that the host does not offer the service")]
    NoService,
    #[error("DNS lookup timed out")]
    TimedOut,
    #[error("DNS lookup is queued behind other lookups")]
    Queued,
}

/// What `getaddrinfo` says of an unknown name in glibc, musl and macOS. std keeps only its message.
const UNKNOWN_NAME_MESSAGES: [&str; 5] = [
    "Name or service not known",
    "No address associated with hostname",
    "Name does not resolve",
    "Name has no usable address",
    "nodename nor servname provided",
];
/// Windows translates its messages, but std adds the code `WSAHOST_NOT_FOUND`.
const UNKNOWN_NAME_ON_WINDOWS: &str = "os error 11001";

impl SeedLookupError {
    /// Whether the resolver has answered that the seed does not exist, as opposed to having failed.
    pub(crate) fn is_unknown_name(&self) -> bool {
        match self {
            Self::Failed(error) => {
                let text = error.to_string();
                text.contains(UNKNOWN_NAME_ON_WINDOWS)
                    || UNKNOWN_NAME_MESSAGES.iter().any(|message| text.contains(message))
            }
            Self::NoAddress | Self::NoService => true,
            Self::TimedOut | Self::Queued => false,
        }
    }
}

/// The system resolver. It looks up SRV records only with the feature `dns`.
#[derive(Debug, Default)]
pub(crate) struct SystemResolver(HostLookups<Vec<SocketAddr>>);

impl NameResolver for SystemResolver {
    fn addresses<'a>(&'a self, host: &'a str, port: u16) -> ResolveFuture<'a, Vec<SocketAddr>> {
        let query = host.to_owned();
        // Seeds on several ports of a host share one lookup.
        let lookup = async move { Ok(tokio::net::lookup_host((query, 0)).await?.collect()) };
        Box::pin(async move {
            let mut found: Vec<SocketAddr> = self.0.run(host, lookup).await?;
            found.iter_mut().for_each(|addr| addr.set_port(port));
            Ok(found)
        })
    }

    fn is_queued(&self, host: &str) -> bool {
        self.0.is_queued(host)
    }

    #[cfg(feature = "dns")]
    fn srv_records<'a>(&'a self, name: &'a str) -> ResolveFuture<'a, Vec<SrvRecord>> {
        Box::pin(super::dns::srv_records(name, SRV_TIMEOUT))
    }

    #[cfg(not(feature = "dns"))]
    fn srv_records<'a>(&'a self, _: &'a str) -> ResolveFuture<'a, Vec<SrvRecord>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// The addresses of a seed.
#[derive(Debug)]
pub(crate) struct ResolvedSeed {
    /// The addresses without duplicates, in the order in which they are dialled: 64 at most.
    pub(crate) addrs: Vec<SocketAddr>,
    /// Whether all lookups succeeded. If not, some hosts are missing.
    pub(crate) is_complete: bool,
}

impl ResolvedSeed {
    fn all(addrs: Vec<SocketAddr>) -> Self {
        Self { addrs, is_complete: true }
    }
}

/// Looks up the addresses of a seed.
pub(crate) async fn look_up(
    seed: &Seed,
    resolver: &dyn NameResolver,
    rng: StdRng,
) -> Result<ResolvedSeed, SeedLookupError> {
    let found = async {
        match &seed.location {
            SeedLocation::Address(addr) => Ok(ResolvedSeed::all(vec![*addr])),
            SeedLocation::Host { host, port } => {
                addresses(resolver, host, *port).await.map(ResolvedSeed::all)
            }
            SeedLocation::Service { service, host } => {
                resolve_srv_targets(resolver, service, host, rng).await
            }
        }
    };
    let found = timeout(LOOKUP_TIMEOUT, found).await;
    let ResolvedSeed { addrs, is_complete } =
        found.map_err(|_| timeout_error(resolver, seed.name()))??;
    let mut seen = BTreeSet::new();
    let addrs = addrs.into_iter().filter(|addr| addr.port() > 0 && seen.insert(*addr));
    let addrs: Vec<_> = addrs.take(MAX_SEED_ADDRS).collect();
    if addrs.is_empty() {
        Err(SeedLookupError::NoAddress)
    } else {
        Ok(ResolvedSeed { addrs, is_complete })
    }
}

async fn addresses(
    resolver: &dyn NameResolver,
    host: &str,
    port: u16,
) -> Result<Vec<SocketAddr>, SeedLookupError> {
    resolver.addresses(host, port).await.map_err(SeedLookupError::Failed)
}

/// Returns the error for hosts whose lookup timed out.
fn timeout_error<'h>(
    resolver: &dyn NameResolver,
    hosts: impl IntoIterator<Item = &'h str>,
) -> SeedLookupError {
    let is_queued = hosts.into_iter().any(|host| resolver.is_queued(host));
    if is_queued { SeedLookupError::Queued } else { SeedLookupError::TimedOut }
}

/// Returns the hosts in the SRV records of the service. If there are no records, or the resolver
/// does not support them, returns the host itself.
async fn resolve_srv_targets(
    resolver: &dyn NameResolver,
    service: &str,
    host: &str,
    mut rng: StdRng,
) -> Result<ResolvedSeed, SeedLookupError> {
    let name = format!("_{service}._udp.{host}");
    let query = timeout(SRV_TIMEOUT, resolver.srv_records(&name)).await;
    let query = query.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let mut records = query.unwrap_or_else(|error| {
        let error = error.to_string();
        tracing::debug!(
            target: "macula::join::resolve",
            %name,
            error = %Safe(&error),
            "SRV lookup failed"
        );
        Vec::new()
    });
    if records.is_empty() {
        return addresses(resolver, host, DEFAULT_PORT).await.map(ResolvedSeed::all);
    }
    records.retain(|record| record.port > 0 && parse_host_name(&record.target).is_some());
    if records.is_empty() {
        return Err(SeedLookupError::NoService);
    }
    let mut records = order_srv_records(records, &mut rng);
    records.truncate(MAX_SEED_ADDRS);
    let lookup = |(index, record): (usize, SrvRecord)| async move {
        (index, addresses(resolver, &record.target, record.port).await)
    };
    let targets: Vec<_> = records.iter().map(|record| record.target.clone()).collect();
    let lookups: Vec<_> = records.into_iter().enumerate().map(lookup).collect();
    let mut lookups = pin!(stream::iter(lookups).buffer_unordered(MAX_CONCURRENT_HOSTS));
    let mut found = BTreeMap::new();
    let mut last_error = SeedLookupError::NoAddress;
    let deadline = Instant::now() + HOSTS_TIMEOUT;
    loop {
        match timeout_at(deadline, lookups.next()).await {
            Ok(Some((index, Ok(addrs)))) => drop(found.insert(index, addrs)),
            Ok(Some((_, Err(error)))) => last_error = error,
            Ok(None) => break,
            // The other hosts are resolved, so one timeout does not fail the seed.
            Err(_) => {
                last_error = timeout_error(resolver, targets.iter().map(String::as_str));
                break;
            }
        }
    }
    let is_complete = found.len() == targets.len();
    let addrs: Vec<_> = found.into_values().flatten().collect();
    if addrs.is_empty() { Err(last_error) } else { Ok(ResolvedSeed { addrs, is_complete }) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::join_all;
    use rand::SeedableRng;
    use tokio::sync::Semaphore;

    use super::super::table::FakeResolver;
    use super::*;
    use crate::limits::MAX_CONCURRENT_ATTEMPTS;

    #[tokio::test]
    async fn simultaneous_lookups_of_a_host_each_return_their_own_port() {
        let system = SystemResolver::default();
        let (one, other) =
            tokio::join!(system.addresses("127.0.0.1", 7), system.addresses("127.0.0.1", 8));
        let here = |port| vec![SocketAddr::from(([127, 0, 0, 1], port))];
        assert_eq!((one.unwrap(), other.unwrap()), (here(7), here(8)));
    }

    async fn found(table: &dyn NameResolver, seed: &str) -> Result<Vec<String>, String> {
        let seed = Seed::parse(seed, "").unwrap();
        let found = look_up(&seed, table, StdRng::seed_from_u64(1)).await;
        let shown = |found: ResolvedSeed| found.addrs.iter().map(ToString::to_string).collect();
        found.map(shown).map_err(|error| error.to_string())
    }

    /// Resolves one host immediately. Lookups of all other hosts block on the semaphore.
    #[derive(Debug)]
    struct Queue(HostLookups<Vec<SocketAddr>>, Arc<Semaphore>);

    impl NameResolver for Queue {
        fn addresses<'a>(&'a self, host: &'a str, port: u16) -> ResolveFuture<'a, Vec<SocketAddr>> {
            let gate = if host == "good" { None } else { Some(Arc::clone(&self.1)) };
            let lookup = async move {
                if let Some(gate) = gate {
                    gate.acquire().await.map_err(io::Error::other)?.forget();
                }
                Ok(vec![SocketAddr::from(([10, 0, 0, 1], port))])
            };
            Box::pin(self.0.run(host, lookup))
        }

        fn srv_records<'a>(&'a self, name: &'a str) -> ResolveFuture<'a, Vec<SrvRecord>> {
            let record = |target: &str| SrvRecord {
                priority: 0,
                weight: 0,
                port: 7,
                target: target.to_owned(),
            };
            let all = if name == "_users._udp.site" { vec![record("good")] } else { Vec::new() };
            Box::pin(async { Ok(all) })
        }

        fn is_queued(&self, host: &str) -> bool {
            self.0.is_queued(host)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn host_behind_hanging_lookups_is_reported_as_waiting_and_resolved_later() {
        let queue = Queue(HostLookups::default(), Arc::new(Semaphore::new(0)));
        let hanging_hosts: Vec<_> =
            (0..MAX_CONCURRENT_ATTEMPTS).map(|n| format!("silent{n}:1")).collect();
        let all = join_all(hanging_hosts.iter().map(|seed| found(&queue, seed))).await;
        assert!(all.into_iter().all(|found| found.unwrap_err() == "DNS lookup timed out"));
        for seed in ["good:1", "good", "users@site"] {
            let behind = found(&queue, seed).await.unwrap_err();
            assert_eq!(behind, "DNS lookup is queued behind other lookups", "{seed}");
        }
        queue.1.add_permits(1);
        tokio::time::sleep(LOOKUP_TIMEOUT).await;
        queue.1.add_permits(MAX_CONCURRENT_ATTEMPTS);
        let began = Instant::now();
        for seed in ["good:1", "silent0:1"] {
            assert_eq!(found(&queue, seed).await.unwrap(), ["10.0.0.1:1"]);
        }
        assert_eq!(began.elapsed(), Duration::ZERO, "the result is cached");
    }

    /// CL-1: the records of `_name._udp.host`, else the addresses of the host.
    #[tokio::test(start_paused = true)]
    async fn name_at_host_uses_srv_records_or_else_the_host() {
        let table = FakeResolver::default()
            .srv("_users._udp.site", 20, 1, 7001, "c.site")
            .srv("_users._udp.site", 10, 1, 7000, "b.site")
            .host("b.site", &["10.0.0.2", "2001:db8::2"])
            .host("c.site", &["10.0.0.3"])
            .host("site", &["10.0.0.1"]);
        let expected = ["10.0.0.2:7000", "[2001:db8::2]:7000", "10.0.0.3:7001"];
        assert_eq!(found(&table, "users@site").await.unwrap(), expected);
        assert_eq!(found(&table, "others@site").await.unwrap(), ["10.0.0.1:9443"]);
    }

    /// CL-2: a bare host resolves to the SRV records of the mesh. CL-3: without any, it resolves to
    /// its addresses.
    #[tokio::test(start_paused = true)]
    async fn host_alone_uses_srv_records_or_else_its_addresses() {
        let table = FakeResolver::default()
            .srv("_macula._udp.site", 1, 1, 7000, "b.site.")
            .host("b.site.", &["10.0.0.2"])
            .host("site", &["10.0.0.1"])
            .host("plain", &["10.0.0.9", "2001:db8::9"]);
        assert_eq!(found(&table, "site").await.unwrap(), ["10.0.0.2:7000"]);
        assert_eq!(found(&table, "plain").await.unwrap(), ["10.0.0.9:9443", "[2001:db8::9]:9443"]);
        // With a port, only the addresses of the host are used.
        assert_eq!(found(&table, "site:5").await.unwrap(), ["10.0.0.1:5"]);
        assert_eq!(found(&table, "[::1]:5").await.unwrap(), ["[::1]:5"]);
    }

    #[tokio::test(start_paused = true)]
    async fn host_addresses_are_used_when_the_srv_lookup_fails_or_hangs() {
        for table in [FakeResolver::default().srv_fails(), FakeResolver::default().srv_hangs()] {
            let table = table.host("site", &["10.0.0.1"]);
            assert_eq!(found(&table, "site").await.unwrap(), ["10.0.0.1:9443"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn invalid_srv_records_are_skipped_and_a_seed_without_addresses_is_an_error() {
        // RFC 2782: the root as the only target means that there is no such service.
        let table = FakeResolver::default()
            .srv("_macula._udp.site", 0, 0, 0, ".")
            .host("site", &["1.1.1.1"]);
        let error = found(&table, "site").await.unwrap_err();
        assert_eq!(error, "DNS reports that the host does not offer the service");

        let table = FakeResolver::default()
            .srv("_macula._udp.site", 0, 0, 7, "gone.site")
            .srv("_macula._udp.site", 0, 0, 7, "10.0.0.7")
            .srv("_macula._udp.site", 0, 0, 7, "a b")
            .srv("_macula._udp.site", 1, 0, 0, "b.site")
            .srv("_macula._udp.site", 2, 0, 7, "b.site")
            .srv("_macula._udp.site", 3, 0, 7, "b.site")
            .host("b.site", &["10.0.0.2"]);
        assert_eq!(found(&table, "site").await.unwrap(), ["10.0.0.2:7"], "once");

        let table = FakeResolver::default().srv("_macula._udp.site", 0, 0, 7, "gone.site");
        let error = found(&table, "site").await.unwrap_err();
        assert_eq!(error, "cannot resolve the host name: `gone.site`: Name or service not known");
        let table = FakeResolver::default().host("empty", &[]);
        assert_eq!(found(&table, "empty:1").await.unwrap_err(), "host name resolves to no address");
    }

    #[tokio::test(start_paused = true)]
    async fn seed_lookup_is_limited_to_64_hosts_and_skips_hosts_that_do_not_answer() {
        let mut table = FakeResolver::default();
        for n in 0..200_u8 {
            let (target, addr) = (format!("h{n}.site"), format!("10.0.0.{n}"));
            table = table.srv("_macula._udp.site", 0, 0, 7, &target).host(&target, &[&addr]);
        }
        assert_eq!(found(&table, "site").await.unwrap().len(), 64);
        assert_eq!(table.peak_concurrency(), 8);
        // A hanging lookup does not prevent the other hosts from being returned.
        let table = FakeResolver::default()
            .srv("_macula._udp.site", 0, 0, 7, "silent.site")
            .srv("_macula._udp.site", 1, 0, 7, "b.site")
            .host("b.site", &["10.0.0.2"])
            .hanging_host("silent.site");
        assert_eq!(found(&table, "site").await.unwrap(), ["10.0.0.2:7"]);
        // The result is marked as incomplete.
        let rng = StdRng::seed_from_u64(1);
        let all = look_up(&Seed::parse("site", "").unwrap(), &table, rng).await.unwrap();
        assert!(!all.is_complete);
        let table = FakeResolver::default().hangs();
        assert_eq!(found(&table, "site:1").await.unwrap_err(), "DNS lookup timed out");
    }
}
