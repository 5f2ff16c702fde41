//! Per-method caches of a calling node: latency estimates and negotiated encodings.
//!
//! A *types key* is a fingerprint of a method's types. If another node's differs, the caller checks
//! that it can decode that node's *sample replies*, and then uses field names: see `encoding`. This
//! module remembers the results, so that later calls skip the negotiation.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use macula::Mesh;
use macula::identity::NodeId;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use crate::call::encoding::NegotiatedEncoding;
use crate::call::plan::roster::{QuorumUse, RosterCache};
use crate::call::routing::latency::MethodLatency;
use crate::call::routing::router::{Router, Routers};
use crate::contract::context::current_service;
use crate::contract::info::MethodInfo;
use crate::contract::payload::types::{NO_KEY, TypesKey};
use crate::observe::WorkLog;
use crate::observe::calls::MethodStatistics;
use crate::observe::meter::WorkMeter;

/// The histories of all methods for which a node has clients, by wire id. Each client holds the
/// histories of its own methods.
#[derive(Debug)]
pub(crate) struct MethodHistories {
    methods: Mutex<BTreeMap<u64, Arc<MethodHistory>>>,
    pub(crate) routers: Arc<Routers>,
    work: Arc<WorkLog>,
    local_node: (NodeId, Arc<str>),
}

impl MethodHistories {
    pub(crate) fn new(routers: Arc<Routers>, work: Arc<WorkLog>, id: NodeId, name: &str) -> Self {
        Self { methods: Mutex::default(), routers, work, local_node: (id, name.into()) }
    }

    /// Returns the history of this method.
    pub(crate) fn get(&self, method: &MethodInfo) -> Arc<MethodHistory> {
        let is_typed = true;
        let new = || self.create((method.service_name(), method.method_name()), is_typed);
        Arc::clone(self.methods.lock().entry(method.wire_id()).or_insert_with(new))
    }

    /// The latest quorum call of each method that has had one.
    pub(crate) fn quorums(&self) -> Vec<QuorumUse> {
        self.methods
            .lock()
            .values()
            .filter_map(|method| method.last_quorum.lock().clone())
            .collect()
    }

    /// Returns a new history for one call of a method without a known contract. Such a call may use
    /// any name, so only its statistics and its router are shared.
    pub(crate) fn unregistered(&self, names: (&str, &str)) -> Arc<MethodHistory> {
        let is_typed = false;
        self.create(names, is_typed)
    }

    fn create(&self, names: (&str, &str), is_typed: bool) -> Arc<MethodHistory> {
        self.with_statistics(
            names,
            self.work.calls.get(names.0, names.1, is_typed, &self.local_node),
        )
    }

    /// Returns a new history. Forwarded calls have no `statistics`, because their callers count them.
    pub(crate) fn with_statistics(
        &self,
        names: (&str, &str),
        statistics: Option<Arc<MethodStatistics>>,
    ) -> Arc<MethodHistory> {
        Arc::new(MethodHistory {
            router: self.routers.get(names.0, names.1),
            statistics,
            latency: MethodLatency::default(),
            rosters: RosterCache::default(),
            multicast_meter: OnceLock::new(),
            last_quorum: Mutex::default(),
            encodings: Mutex::default(),
            checked_samples: Mutex::default(),
            has_encodings: AtomicBool::new(false),
        })
    }
}

/// A node, and the types key of a client that calls it.
type EncodingKey = (NodeId, [u8; 8]);

/// The hash of sample replies, and why this node cannot read them, if so.
type CheckedSamples = (u64, Result<(), String>);
const MAX_CHECKED_SAMPLES: usize = 256;

/// State accumulated from earlier calls of one method.
#[derive(Debug)]
pub(crate) struct MethodHistory {
    pub(crate) router: Arc<Router>,
    /// `None` for nebula's own methods.
    pub(crate) statistics: Option<Arc<MethodStatistics>>,
    pub(crate) latency: MethodLatency,
    pub(crate) rosters: RosterCache,
    /// Records the method's multicast calls in the node's work log.
    pub(crate) multicast_meter: OnceLock<Arc<WorkMeter>>,
    /// The latest quorum call, for diagnostics.
    pub(crate) last_quorum: Mutex<Option<QuorumUse>>,
    /// The encodings of nodes that rejected the default encoding, each with the node's incarnation.
    /// Two clients of one method may have different types, so encodings are kept per types key.
    encodings: Mutex<BTreeMap<EncodingKey, (u64, NegotiatedEncoding)>>,
    /// Whether `encodings` ever had an entry, so that most calls need not lock it.
    has_encodings: AtomicBool,
    /// The checks of sample replies, by `[their types key, the client's]`. Used for nodes behind a
    /// proxy, which are too many to negotiate with one by one.
    checked_samples: Mutex<BTreeMap<[[u8; 8]; 2], CheckedSamples>>,
}

impl MethodHistory {
    /// Counts a local call that has succeeded in its first poll.
    #[inline(always)]
    pub(crate) fn count_inline_success(&self, began: Instant) {
        self.router.count_local_success();
        if let Some(statistics) = &self.statistics {
            statistics.count_local(began, current_service);
        }
    }

    /// Returns the encoding negotiated with `node`, if the node has rejected the default. After the
    /// node restarts, the default encoding is tried again.
    #[inline]
    pub(crate) fn encoding(
        &self,
        mesh: &Mesh,
        node: &NodeId,
        types: TypesKey,
    ) -> Option<NegotiatedEncoding> {
        if !self.has_encodings.load(Relaxed) {
            return None;
        }
        let (cached_incarnation, encoding) = *self.encodings.lock().get(&(*node, key_of(types)))?;
        (cached_incarnation == incarnation(mesh, node)).then_some(encoding)
    }

    /// Returns the encoding for a node with this types key, unless it is the default.
    pub(crate) fn encoding_for_types(
        &self,
        theirs: [u8; 8],
        types: TypesKey,
    ) -> Option<NegotiatedEncoding> {
        let ours = types.key().filter(|ours| theirs != *ours && theirs != NO_KEY)?;
        Some(match self.checked_samples.lock().get(&[theirs, ours]) {
            Some((_, Ok(()))) => NegotiatedEncoding::FieldNames(Some(theirs)),
            _ => NegotiatedEncoding::Samples(theirs),
        })
    }

    /// Runs `check` once for all nodes that have this types key and send these samples.
    pub(crate) fn check_samples(
        &self,
        theirs: [u8; 8],
        types: TypesKey,
        samples: &Bytes,
        check: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let key = [theirs, key_of(types)];
        let hash = fnv1a(FNV_OFFSET, samples);
        if let Some((_, result)) =
            self.checked_samples.lock().get(&key).filter(|(checked, _)| *checked == hash)
        {
            return result.clone();
        }

        let result = check();
        let mut checked = self.checked_samples.lock();
        if checked.len() >= MAX_CHECKED_SAMPLES {
            checked.clear();
        }
        checked.insert(key, (hash, result.clone()));
        result
    }

    /// Stores the encoding that a node accepts.
    pub(crate) fn set_encoding(
        &self,
        mesh: &Mesh,
        node: NodeId,
        types: TypesKey,
        encoding: NegotiatedEncoding,
    ) {
        let mut encodings = self.encodings.lock();
        // Entries of nodes that have gone or were restarted are removed.
        encodings.retain(|(node, _), (cached_incarnation, _)| {
            incarnation(mesh, node) == *cached_incarnation
        });
        encodings.insert((node, key_of(types)), (incarnation(mesh, &node), encoding));
        self.has_encodings.store(true, Relaxed);
    }
}

fn key_of(types: TypesKey) -> [u8; 8] {
    types.key().unwrap_or(NO_KEY)
}

/// Returns a number that changes with each start of the node.
fn incarnation(mesh: &Mesh, node: &NodeId) -> u64 {
    mesh.record(node).map_or(0, |record| record.incarnation)
}
