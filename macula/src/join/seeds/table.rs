//! A fake resolver for tests, which answers from a table.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use nebula_util::sync::Mutex;

use super::resolve::{NameResolver, ResolveFuture};
use super::seed::SrvRecord;

#[derive(Debug, Default)]
pub(crate) struct FakeResolver {
    hosts: Mutex<BTreeMap<String, Vec<IpAddr>>>,
    services: BTreeMap<String, Vec<SrvRecord>>,
    /// The queried names, one entry per lookup.
    queried_names: Mutex<Vec<String>>,
    srv_fails: bool,
    srv_hangs: bool,
    hangs: bool,
    hanging_host: Option<String>,
    /// The number of lookups in progress, and the highest number so far.
    in_flight: AtomicUsize,
    peak_in_flight: AtomicUsize,
}

impl FakeResolver {
    pub(crate) fn host(self, host: &str, addrs: &[&str]) -> Self {
        self.set(host, addrs);
        self
    }

    /// Replaces the addresses of the host.
    pub(crate) fn set(&self, host: &str, addrs: &[&str]) {
        let addrs = addrs.iter().map(|addr| addr.parse().unwrap()).collect();
        self.hosts.lock().insert(host.into(), addrs);
    }

    pub(crate) fn srv(
        mut self,
        name: &str,
        priority: u16,
        weight: u16,
        port: u16,
        to: &str,
    ) -> Self {
        let record = SrvRecord { priority, weight, port, target: to.into() };
        self.services.entry(name.into()).or_default().push(record);
        self
    }

    pub(crate) fn srv_fails(mut self) -> Self {
        self.srv_fails = true;
        self
    }

    pub(crate) fn srv_hangs(mut self) -> Self {
        self.srv_hangs = true;
        self
    }

    pub(crate) fn hangs(mut self) -> Self {
        self.hangs = true;
        self
    }

    /// Never answers lookups of this host.
    pub(crate) fn hanging_host(mut self, host: &str) -> Self {
        self.hanging_host = Some(host.into());
        self
    }

    /// Returns the peak number of concurrent lookups.
    pub(crate) fn peak_concurrency(&self) -> usize {
        self.peak_in_flight.load(SeqCst)
    }

    /// Returns how often this name was looked up.
    pub(crate) fn query_count(&self, name: &str) -> usize {
        self.queries().iter().filter(|queried| *queried == name).count()
    }

    fn queries(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.queried_names.lock()
    }
}

impl NameResolver for FakeResolver {
    fn addresses<'a>(&'a self, host: &'a str, port: u16) -> ResolveFuture<'a, Vec<SocketAddr>> {
        self.queries().push(host.into());
        if self.hangs || self.hanging_host.as_deref() == Some(host) {
            return Box::pin(std::future::pending());
        }
        let addrs = self.hosts.lock().get(host).cloned();
        Box::pin(async move {
            self.peak_in_flight.fetch_max(self.in_flight.fetch_add(1, SeqCst) + 1, SeqCst);
            tokio::task::yield_now().await;
            self.in_flight.fetch_sub(1, SeqCst);
            let unknown_host = || io::Error::other(format!("`{host}`: Name or service not known"));
            let addrs = addrs.ok_or_else(unknown_host)?;
            Ok(addrs.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
        })
    }

    fn srv_records<'a>(&'a self, name: &'a str) -> ResolveFuture<'a, Vec<SrvRecord>> {
        self.queries().push(name.into());
        if self.srv_hangs {
            return Box::pin(std::future::pending());
        }
        let records = if self.srv_fails {
            Err(io::Error::other("no name server responded"))
        } else {
            Ok(self.services.get(name).cloned().unwrap_or_default())
        };
        Box::pin(async move { records })
    }
}
