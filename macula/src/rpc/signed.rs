//! Calls that their caller has signed, so that a hub can forward them without being trusted.
//!
//! Guarantee: such a call runs at most once, unaltered, on a node that its caller has named, and
//! with that caller's permissions. A hub can still read, delay or drop it, and forge its reply.
//!
//! No wall clock is involved, because devices often have none. A call expires by the recipient's
//! own [`NodeClock`], which the caller learns when it looks the recipient up.

#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::fnv::method_id;
use nebula_util::sync::Mutex;
use nebula_util::text::is_hidden;
use tokio::time::Instant;

pub(crate) use self::replay::MAX_VALIDITY;
use self::replay::ReplayCache;
use super::{HandlerError, Headers, Request};
use crate::directory::MAX_NODE_NAME_BYTES;
use crate::identity::NodeId;
use crate::trust::access::{Denial, Principal};
use crate::trust::store::TrustStore;
use crate::trust::{Certificate, CertificateError};
use crate::wire::WireError;
use crate::wire::signed_call::{Claims, Seal, Ticket, split};

/// The wire id of a request that carries a signed call. An empty request asks for the clock.
pub(crate) const DELIVER: u64 = method_id("nebula.hub", "deliver");
pub(crate) const FORWARD: u64 = method_id("nebula.hub", "forward");
const MAX_CACHED_CERTIFICATES: usize = 4096;

/// A node's monotonic clock in milliseconds, or another node's estimate of it. It starts at a
/// random value, so that no call stays valid across a restart.
#[derive(Clone, Copy, Debug)]
pub struct NodeClock {
    reading: u64,
    read_at: Instant,
}

impl NodeClock {
    /// A clock that has this reading now.
    pub fn new(reading: u64) -> Self {
        Self { reading, read_at: Instant::now() }
    }

    /// The reading at this time.
    pub fn at(&self, time: Instant) -> u64 {
        let elapsed = time.saturating_duration_since(self.read_at).as_millis();
        self.reading.saturating_add(elapsed.try_into().unwrap_or(u64::MAX))
    }

    /// The time since the clock was read.
    pub fn age(&self) -> Duration {
        self.read_at.elapsed()
    }
}

/// The node that has signed a call.
#[derive(Debug)]
pub struct Origin {
    pub(crate) principal: Principal,
    pub(crate) is_leaf: bool,
    /// The name, which is proved if the node has a certificate.
    pub name: String,
    /// The tags, likewise.
    pub tags: BTreeSet<String>,
    /// The selector of the call, or nothing. The handler must check it against `recipient`.
    pub selector: String,
    /// The name and the tags of this node.
    pub recipient: (Arc<str>, BTreeSet<String>),
}

/// The request inside a signed call.
pub(super) struct VerifiedCall {
    pub(super) origin: Origin,
    pub(super) method: u64,
    pub(super) key: [u8; 8],
    pub(super) headers: Headers,
    pub(super) body: Bytes,
}

/// Verifies the signed calls to one node.
#[derive(Debug)]
pub(crate) struct CallVerifier {
    pub(crate) clock: NodeClock,
    recipient: [u8; 16],
    name: Arc<str>,
    tags: BTreeSet<String>,
    replays: Mutex<ReplayCache>,
    certificates: Mutex<BTreeMap<NodeId, CachedCertificate>>,
}

#[derive(Debug)]
struct CachedCertificate {
    /// The hash of the credential, and the version of the trust policy.
    source: (blake3::Hash, u64),
    certificate: Arc<Certificate>,
}

impl CallVerifier {
    pub(crate) fn new(node: &NodeId, name: &str, tags: BTreeSet<String>) -> Self {
        Self {
            clock: NodeClock::new(rand::random::<u64>() >> 1),
            recipient: Ticket::recipient(node, name),
            name: name.into(),
            tags,
            replays: Mutex::default(),
            certificates: Mutex::default(),
        }
    }

    /// The tags of this node. A leaf has those of its current certificate.
    pub(crate) fn tags(&self, trust: &TrustStore) -> BTreeSet<String> {
        let policy = trust.policy.load();
        policy.certs.as_ref().map_or(&self.tags, |certs| &certs.certificate.id.tags).clone()
    }

    /// Fails with `Draining` if the caller must look this node up again.
    pub(super) fn verify(
        &self,
        body: &Bytes,
        trust: &TrustStore,
        now: Instant,
    ) -> Result<VerifiedCall, HandlerError> {
        let (seal, payload) = split::<Seal>(body).map_err(malformed)?;
        let (claims, body) = Claims::read(&payload).map_err(malformed)?;
        let headers = match claims.headers {
            [] => Headers::new(),
            block => Headers::read(block).ok_or_else(|| malformed(WireError::BadField))?,
        };
        let is_invalid = |text: &str| text.len() > MAX_NODE_NAME_BYTES || text.contains(is_hidden);
        if is_invalid(claims.name) || claims.tags.iter().any(|tag| is_invalid(tag)) {
            return Err(malformed(WireError::BadField));
        }
        let ticket = seal.tickets.iter().find(|ticket| ticket.recipient == self.recipient);
        let ticket = ticket.ok_or(HandlerError::Draining)?;
        let hash = blake3::hash(&payload);
        if !seal.is_signed_by(&claims.caller, trust.policy.load().tag, &hash) {
            return Err(denied("the call was altered after its caller signed it"));
        }
        let certificate = match self.certificate(&claims, trust) {
            Ok(certificate) => Some(certificate),
            Err(error) if trust.policy.load().tolerates(&error) => None,
            Err(error) => return Err(denied(&format!("cannot authenticate the caller: {error}"))),
        };
        self.replays.lock().admit(&claims.caller, &hash, ticket.expires, self.clock.at(now))?;

        let certified = certificate.as_ref().map(|certificate| &certificate.id);
        let origin = Origin {
            is_leaf: claims.is_leaf
                || certificate.as_ref().is_some_and(|certificate| certificate.is_leaf()),
            name: certified
                .filter(|id| !id.covers(claims.name))
                .map_or(claims.name, |id| &id.name)
                .to_owned(),
            tags: certified.map_or(claims.tags, |id| id.tags.clone()),
            selector: claims.selector.to_owned(),
            recipient: (Arc::clone(&self.name), self.tags(trust)),
            principal: Principal { node: claims.caller, certificate },
        };
        Ok(VerifiedCall { origin, method: claims.method_id, key: claims.key, headers, body })
    }

    fn certificate(
        &self,
        claims: &Claims<'_>,
        trust: &TrustStore,
    ) -> Result<Arc<Certificate>, CertificateError> {
        let policy = trust.policy.load();
        let source = (blake3::hash(claims.credential), policy.version);
        let current = |cached: &CachedCertificate| {
            (cached.source == source).then(|| cached.certificate.clone())
        };
        let cached = self.certificates.lock().get(&claims.caller).and_then(current);
        let certificate = match cached {
            Some(certificate) => certificate,
            None => {
                let certificate =
                    policy.verify_credential(claims.credential, claims.caller, trust.now())?;
                let mut cache = self.certificates.lock();
                if cache.len() >= MAX_CACHED_CERTIFICATES {
                    cache.clear();
                }
                cache.insert(
                    claims.caller,
                    CachedCertificate { source, certificate: certificate.clone() },
                );
                certificate
            }
        };
        policy.recheck(&certificate, &trust.revocations.lock(), trust.now())?;
        Ok(certificate)
    }
}

/// What shares a limit of calls. The key of a request with a signed call is the id of its method.
pub(super) fn limit_group(request: &Request) -> u64 {
    match request.method {
        outer @ (DELIVER | FORWARD) => outer ^ u64::from_le_bytes(request.key),
        method => method,
    }
}

pub(crate) fn malformed(error: WireError) -> HandlerError {
    HandlerError::Malformed(format!("invalid signed call: {error}"))
}

pub(crate) fn denied(reason: &str) -> HandlerError {
    HandlerError::Denied(Denial::reply_with(reason))
}
