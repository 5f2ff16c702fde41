//! A gRPC client for etcd's lock service, which makes the same calls as etcd's own clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::stream;
use harness::Failure;
use tokio::time::{sleep, timeout};
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::etcd_messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LockRequest, LockResponse, StatusRequest, StatusResponse, UnlockRequest, UnlockResponse,
};

/// The lease TTL in seconds, and the renewal interval. nebula uses 4.5 s and 1 s.
const LEASE: i64 = 5;
const RENEW_PERIOD: Duration = Duration::from_secs(1);
/// The delay before a failed call is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Timeout after which a request for a free lock fails over to another member.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// A client with a lease.
#[derive(Clone, Debug)]
pub struct EtcdClient {
    members: Arc<[Channel]>,
    /// The index of the current member, modulo the number of members.
    asked: Arc<AtomicUsize>,
    lease: i64,
}

impl EtcdClient {
    /// Connects to the leader, and obtains a lease that is renewed for the lifetime of the process.
    ///
    /// # Errors
    /// The members do not respond.
    pub async fn connect(urls: &[String]) -> Result<Self, Failure> {
        let members = connect(urls)?;
        let leader = leader(&members).await.ok_or("etcd has no leader")?;
        let mut client = Self { members: members.into(), asked: Arc::new(leader.into()), lease: 0 };
        let request = LeaseGrantRequest { ttl: LEASE, id: 0 };
        let granted = client.call("/etcdserverpb.Lease/LeaseGrant", request).await?;
        let LeaseGrantResponse { id } = granted;
        client.lease = id;
        tokio::spawn(client.clone().renew_lease());
        Ok(client)
    }

    /// Acquires a lock and returns its etcd key.
    ///
    /// # Errors
    /// The member does not respond.
    pub async fn take(&self, name: &str) -> Result<Vec<u8>, Failure> {
        let request = LockRequest { name: name.into(), lease: self.lease };
        let LockResponse { key } = self.call("/v3lockpb.Lock/Lock", request).await?;
        Ok(key)
    }

    /// Acquires a free lock, trying the members round-robin until one grants it.
    pub async fn take_free(&self, name: &str) -> Vec<u8> {
        loop {
            let asked = self.asked.load(Ordering::Relaxed);
            match timeout(REQUEST_TIMEOUT, self.take(name)).await {
                Ok(Ok(key)) => return key,
                Ok(Err(_)) | Err(_) => self.fail_over(asked).await,
            }
        }
    }

    /// Releases a lock.
    ///
    /// # Errors
    /// The member does not respond.
    pub async fn release(&self, key: Vec<u8>) -> Result<(), Failure> {
        let UnlockResponse {} = self.call("/v3lockpb.Lock/Unlock", UnlockRequest { key }).await?;
        Ok(())
    }

    /// Renews the lease periodically, reusing one stream for as long as its member responds.
    async fn renew_lease(self) {
        let id = self.lease;
        loop {
            let asked = self.asked.load(Ordering::Relaxed);
            let renewals = stream::unfold((), move |()| async move {
                sleep(RENEW_PERIOD).await;
                Some((LeaseKeepAliveRequest { id }, ()))
            });
            let path = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
            let mut member = Grpc::new(self.member());
            if member.ready().await.is_ok() {
                let codec = ProstCodec::<_, LeaseKeepAliveResponse>::default();
                if let Ok(answers) = member.streaming(Request::new(renewals), path, codec).await {
                    let mut answers = answers.into_inner();
                    while let Ok(Some(_)) = answers.message().await {}
                }
            }
            self.fail_over(asked).await;
        }
    }

    fn member(&self) -> Channel {
        self.members[self.asked.load(Ordering::Relaxed) % self.members.len()].clone()
    }

    /// Fails over from member `old` to the next, unless that has already happened.
    async fn fail_over(&self, old: usize) {
        let (set, read) = (Ordering::Relaxed, Ordering::Relaxed);
        let _ = self.asked.compare_exchange(old, old + 1, set, read);
        sleep(RETRY_DELAY).await;
    }

    async fn call<Q, A>(&self, path: &'static str, request: Q) -> Result<A, Failure>
    where
        Q: prost::Message + 'static,
        A: prost::Message + Default + 'static,
    {
        call(self.member(), path, request).await
    }
}

/// The index of the leader, if there is one.
///
/// # Errors
/// A URL is invalid.
pub async fn find_leader(urls: &[String]) -> Result<Option<usize>, Failure> {
    Ok(leader(&connect(urls)?).await)
}

fn connect(urls: &[String]) -> Result<Vec<Channel>, Failure> {
    let connect =
        |url: &String| Ok(Endpoint::from_shared(url.clone())?.tcp_nodelay(true).connect_lazy());
    urls.iter().map(connect).collect()
}

async fn leader(members: &[Channel]) -> Option<usize> {
    for (number, member) in members.iter().enumerate() {
        let status = call(member.clone(), "/etcdserverpb.Maintenance/Status", StatusRequest {});
        // A member that has just started does not respond yet.
        let Ok(StatusResponse { header, leader }) = status.await else { continue };
        if leader != 0 && header.is_some_and(|header| header.member_id == leader) {
            return Some(number);
        }
    }
    None
}

async fn call<Q, A>(member: Channel, path: &'static str, request: Q) -> Result<A, Failure>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut member = Grpc::new(member);
    member.ready().await?;
    let path = PathAndQuery::from_static(path);
    let answer = member.unary(Request::new(request), path, ProstCodec::default()).await?;
    Ok(answer.into_inner())
}
