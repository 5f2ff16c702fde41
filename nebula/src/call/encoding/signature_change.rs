//! Explains how another node's signature of a method differs from the caller's.
//!
//! Nodes announce no names of arguments. So before a call fails for lack of a compatible node,
//! it asks one provider for its description. The node caches the result for each pair of signatures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use macula::Mesh;
use macula::identity::NodeId;
use nebula_codec::Format;
use nebula_codec::wire::decode;
use nebula_util::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::contract::fields::Reflection;
use crate::contract::info::MethodInfo;
use crate::contract::info::description::{MethodDescription, ServiceDescription};
use crate::contract::info::signature::{Signature, SignatureKey};

/// How long a failing call waits for the description.
const MAX_WAIT: Duration = Duration::from_millis(250);
/// The interval between requests for a description that has not arrived.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CACHED: usize = 256;
const MAX_EXPLANATION_BYTES: usize = 512;

/// The wire id of a method, its local spelling, and the remote signature key.
type SignaturePair = (u64, u64, [u8; 8]);

#[derive(Debug)]
enum Explanation {
    /// The description was last requested at this time, and has not arrived.
    Requested(Instant),
    Known(Arc<str>),
}

/// A node's cache of explanations. It is cleared when it is full.
#[derive(Debug, Default)]
pub(crate) struct SignatureChanges(Mutex<BTreeMap<SignaturePair, Explanation>>);

impl SignatureChanges {
    pub(crate) fn get(&self, ours: &MethodInfo, theirs: SignatureKey) -> Option<Arc<str>> {
        match self.0.lock().get(&pair(ours, theirs))? {
            Explanation::Known(text) => Some(Arc::clone(text)),
            Explanation::Requested(_) => None,
        }
    }

    /// Whether a call should [`fetch`](Self::fetch) the explanation before it fails.
    pub(crate) fn is_due(&self, ours: &MethodInfo, theirs: SignatureKey) -> bool {
        self.0.lock().get(&pair(ours, theirs)).is_none_or(
            |known| matches!(known, Explanation::Requested(at) if at.elapsed() >= RETRY_INTERVAL),
        )
    }

    /// Asks `node` for its signature, unless that is known. Takes at most half of `remaining`.
    pub(crate) async fn fetch(
        &self,
        mesh: &Mesh,
        ours: &MethodInfo,
        node: NodeId,
        theirs: SignatureKey,
        remaining: Duration,
    ) {
        if !self.is_due(ours, theirs) {
            return;
        }

        let now = Instant::now();
        self.insert(pair(ours, theirs), Explanation::Requested(now));
        let deadline = now + MAX_WAIT.min(remaining / 2);

        // Without a description, the error still has both hashes.
        if let Some(described) = describe(mesh, ours, node, theirs, deadline).await {
            let mut text = explain(ours, &described, theirs);
            text.truncate(text.floor_char_boundary(MAX_EXPLANATION_BYTES));
            self.insert(pair(ours, theirs), Explanation::Known(text.as_str().into()));
        }
    }

    fn insert(&self, pair: SignaturePair, explanation: Explanation) {
        let mut cached = self.0.lock();
        if cached.len() >= MAX_CACHED {
            cached.clear();
        }
        cached.insert(pair, explanation);
    }
}

fn pair(ours: &MethodInfo, theirs: SignatureKey) -> SignaturePair {
    (ours.wire_id(), ours.spelling(), *theirs.as_bytes())
}

/// Fetches the description of the method from `node`, whose signature key is `theirs`. `None` on
/// any failure.
async fn describe(
    mesh: &Mesh,
    ours: &MethodInfo,
    node: NodeId,
    theirs: SignatureKey,
    deadline: Instant,
) -> Option<MethodDescription> {
    let request = Reflection::Description.request(ours.wire_id(), *theirs.as_bytes(), deadline);
    let body = timeout_at(deadline, mesh.call_to(node, request)).await.ok()?.result.ok()?;
    let service: ServiceDescription = decode(&body, Format::Cbor).ok()?;
    service.methods.into_iter().find(|method| method.name == ours.method_name())
}

/// Lists the differences that keep the two methods apart.
fn explain(ours: &MethodInfo, theirs: &MethodDescription, key: SignatureKey) -> String {
    let source = ours.source();
    let local = source.arguments;
    let remote = Vec::from_iter(theirs.arguments.iter().map(|arg| (&*arg.name, &*arg.ty)));
    let lacks =
        |arguments: &[(&str, &str)], name: &str| arguments.iter().all(|(other, _)| *other != name);

    let mut changes = Vec::new();
    let signatures = Signature::from_key(ours.key()).zip(Signature::from_key(*key.as_bytes()));
    let Some((here, there)) = signatures else { return "its key is unknown".to_owned() };
    if here.version != there.version {
        changes.push(format!(
            "`#[api(version = ..)]` is {} here and {} there",
            here.version, there.version
        ));
    }
    if (here.arguments, here.takes_stream) != (there.arguments, there.takes_stream) {
        let only_here = local.iter().filter(|(name, _)| lacks(&remote, name));
        changes.extend(only_here.map(|(name, _)| format!("argument `{name}` exists only here")));
        let only_there = remote.iter().filter(|(name, _)| lacks(local, name));
        changes.extend(only_there.map(|(name, _)| format!("argument `{name}` exists only there")));
    }
    if here.takes_stream != there.takes_stream {
        changes.push(format!(
            "it takes a stream only {}",
            if here.takes_stream { "here" } else { "there" }
        ));
    }
    if here.returns_stream != there.returns_stream {
        changes.push(format!(
            "the return type is `{}` here and `{}` there",
            source.returns, theirs.returns
        ));
    }
    changes.join(", ")
}
