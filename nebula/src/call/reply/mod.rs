//! Reply types of unicast, `all` and quorum calls.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod fanout_error;
pub(crate) mod late;
pub(crate) mod topology_mismatch;

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::Headers;
use nebula_util::discard::Discard as _;

use self::late::{LateResults, ReplyDecoder};
use crate::call::error::CallError;
use crate::cluster::logic::roster::Absences;
pub use crate::cluster::logic::snapshot::NodeRef;

/// The placeholder node name in logs and replies for a service that is called without a node.
pub(crate) const IN_PROCESS: &str = "local";

/// Separates a bridge from the clusters behind it in the name of a [`NodeRef`].
const BRIDGE_ARROW: &str = " → ";

impl NodeRef {
    /// The remote cluster, if this is the bridge through which a call has left the local cluster.
    ///
    /// For an entry of a multicast call, this is one cluster. For a unicast call that names no
    /// cluster, it is the comma-separated list of the clusters among which the bridge chooses.
    ///
    /// ```
    /// # fn example(replies: &nebula::call::Replies<u32>) {
    /// for entry in replies.iter() {
    ///     println!("{}: {:?}", entry.node.cluster().unwrap_or("local"), entry.result);
    /// }
    /// # }
    /// ```
    pub fn cluster(&self) -> Option<&str> {
        self.name.rsplit_once(BRIDGE_ARROW).map(|(_, cluster)| cluster)
    }

    pub(crate) fn bridged_name(bridge: &str, clusters: &str) -> String {
        format!("{bridge}{BRIDGE_ARROW}{clusters}")
    }

    /// The placeholder `NodeRef` for a service that is called without a node.
    pub(crate) fn in_process() -> Self {
        Self::placeholder(IN_PROCESS.into())
    }

    /// A member of a replica set, for a service that is called without a node. `number` becomes its
    /// id, and must not be zero, because the zero id marks a placeholder.
    pub(crate) fn stand_in(number: u64, name: &Arc<str>) -> Self {
        let mut id = [0; 32];
        id[24..].copy_from_slice(&number.to_be_bytes());
        Self { id: NodeId::from_bytes(id), name: Arc::clone(name) }
    }

    /// The placeholder for a name that no eligible node has.
    pub(crate) fn placeholder(name: Arc<str>) -> Self {
        Self { id: NodeId::from_bytes([0; 32]), name }
    }

    /// The node's id, or `None` for a placeholder.
    pub(crate) fn known_id(&self) -> Option<NodeId> {
        (self.id != NodeId::from_bytes([0; 32])).then_some(self.id)
    }
}

/// The result of the call on one of the nodes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Entry<T, E = Infallible> {
    /// The node.
    pub node: NodeRef,
    /// The reply, or the error of the call to this node.
    pub result: Result<T, CallError<E>>,
    /// The time from the start of the whole call to this result.
    pub elapsed: Duration,
}

/// A successful reply, and the node that sent it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Reply<T> {
    /// The node.
    pub node: NodeRef,
    /// The value that the method returned; for a method that returns a `Result`, its `Ok`.
    pub value: T,
    /// The time from the start of the whole call to this reply.
    pub elapsed: Duration,
}

/// A reply with its node and headers: see [`Call::reply`](crate::Call::reply).
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FullReply<T> {
    /// The node.
    pub node: NodeRef,
    /// The value that the method returned; for a method that returns a `Result`, its `Ok`.
    pub value: T,
    /// The time from the start of the whole call to this reply.
    pub elapsed: Duration,
    /// The node's [reply headers](crate::Context::reply_header). They are only as trustworthy as
    /// that node, and are subject to the limits of [`Headers`].
    pub headers: Headers,
}

/// Reply headers by node. Nodes that sent none are omitted.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyHeadersByNode(Vec<(NodeId, Headers)>);

impl ReplyHeadersByNode {
    pub(crate) fn put(&mut self, node: NodeId, headers: Headers) {
        if !headers.is_blank() {
            self.0.push((node, headers));
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Headers> {
        let (_, headers) = self.0.iter().find(|(id, _)| *id == node)?;
        (!headers.is_empty()).then_some(headers)
    }
}

impl<T, E> From<Reply<T>> for Entry<T, E> {
    fn from(Reply { node, value, elapsed }: Reply<T>) -> Self {
        Self { node, result: Ok(value), elapsed }
    }
}

/// Exactly one entry for each node, in the order of the targets. A call to all also has one for each
/// [missing](Self::missing) member, with [`CallError::NoProvider`]. That comes last, and has the name
/// `(unnamed)` if the member has never joined.
///
/// A node that had not replied by the deadline has the entry [`CallError::Deadline`]. A node that
/// was still outstanding when the result was decided has [`CallError::Cancelled`].
#[derive(Clone, Debug)]
#[must_use = "the replies may contain per-node errors, which should be handled"]
pub struct Replies<T, E = Infallible> {
    entries: Vec<Entry<T, E>>,
    /// Set if the call needed a number of successes.
    pub(crate) tally: Option<QuorumTally>,
    pub(crate) coverage: Coverage,
    pub(crate) reply_headers: ReplyHeadersByNode,
}

/// The nodes that a multicast call should have reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) total: usize,
    pub(crate) missing: Arc<[String]>,
    /// Explains a majority that fails.
    pub(crate) absences: Option<Arc<Absences>>,
}

impl Coverage {
    pub(crate) fn set_missing(&mut self, mut names: Vec<String>) {
        names.sort_unstable();
        self.missing = if names.is_empty() { Arc::default() } else { names.into() };
    }
}

/// The required and the actual number of successes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumTally {
    pub(crate) required: usize,
    pub(crate) successes: usize,
}

impl<T, E> Replies<T, E> {
    pub(crate) fn new(entries: Vec<Entry<T, E>>, tally: Option<QuorumTally>) -> Self {
        let coverage = Coverage::default();
        Self { entries, tally, coverage, reply_headers: ReplyHeadersByNode::default() }
    }

    pub(crate) fn push(&mut self, entry: Entry<T, E>) {
        self.entries.push(entry);
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates over the entries, one per node, in the order of the targets.
    pub fn iter(&self) -> std::slice::Iter<'_, Entry<T, E>> {
        self.entries.iter()
    }

    /// The values of the nodes that succeeded, in the order of the targets.
    pub fn ok(&self) -> impl Iterator<Item = &T> {
        self.iter().filter_map(|entry| entry.result.as_ref().ok())
    }

    /// The nodes that failed, and their errors, in the order of the targets.
    pub fn failures(&self) -> impl Iterator<Item = (&NodeRef, &CallError<E>)> {
        self.iter().filter_map(|entry| Some((&entry.node, entry.result.as_ref().err()?)))
    }

    /// The [reply headers](crate::Context::reply_header) of `node`, or `None` if it sent none.
    ///
    /// Headers are also available with an application error ([`CallError::App`]). They are only as
    /// trustworthy as the node, and are subject to the limits of [`Headers`].
    pub fn headers(&self, node: NodeId) -> Option<&Headers> {
        self.reply_headers.get(node)
    }

    /// The sorted names of the nodes that should have been called, but were not eligible:
    ///
    /// - members of the [replica set](crate::Call::among);
    /// - nodes that the selector names;
    /// - matching nodes in the topology of this node, or else of the providers, unless they are
    ///   known to have another role;
    /// - the other matching [members](crate::guide::multicast#the-roster) of the service: those that
    ///   are lost, drained, paused, starting, denied or without the method.
    ///
    /// If these do not fill the [replica count](crate::NodeBuilder::replicas), it adds the replicas
    /// whose tags match no selector of the contract, and then the latest that shut down gracefully
    /// within a day. Other vacancies have no name, and count only in [`total`](Self::total).
    ///
    /// A live replica that only this call's or this method's selector excludes is not missing,
    /// because it may be in another zone. So select the replicas in `#[service(on = "..")]`.
    ///
    /// `all` and `rolling` list a provider that [resynchronizes](crate::plugin::Plugin::resync) only
    /// while it may hold its lease.
    ///
    /// Empty for nodes that a closure picked. Unreachable clusters count only in
    /// [`total`](Self::total).
    pub fn missing(&self) -> &[String] {
        &self.coverage.missing
    }

    /// The number of nodes that should exist: the targets and the [missing](Self::missing) nodes,
    /// but at least the replica count.
    /// For a [`majority`](crate::call::majority), the number of which it needed more than half.
    pub fn total(&self) -> usize {
        self.coverage.total
    }

    /// Whether every node that should exist has succeeded. A value that the call's `success`
    /// rejected is no success, although its entry is `Ok`.
    ///
    /// ```
    /// # fn check(replies: nebula::call::Replies<()>) {
    /// if !replies.is_complete() {
    ///     println!("{} failed; not called: {:?}", replies.failures().count(), replies.missing());
    /// }
    /// # }
    /// ```
    pub fn is_complete(&self) -> bool {
        let are_accepted = self.tally.is_none_or(|tally| tally.successes >= self.len());
        self.failures().next().is_none()
            && are_accepted
            && self.len() >= self.total()
            && self.missing().is_empty()
    }

    /// Looks up a node's entry by its full name (`db@h1`), or else by the part before the `@` if
    /// that is unique.
    pub fn get(&self, name: &str) -> Option<&Entry<T, E>> {
        if let Some(entry) = self.iter().find(|entry| &*entry.node.name == name) {
            return Some(entry);
        }
        let has_short_name = |entry: &&Entry<T, E>| {
            entry.node.name.split_once('@').is_some_and(|(short, _)| short == name)
        };
        let mut found = self.iter().filter(has_short_name);
        let only = found.next()?;
        found.next().is_none().then_some(only)
    }
}

impl<T, E> IntoIterator for Replies<T, E> {
    type Item = Entry<T, E>;
    type IntoIter = std::vec::IntoIter<Entry<T, E>>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.into_iter()
    }
}

impl<'a, T, E> IntoIterator for &'a Replies<T, E> {
    type Item = &'a Entry<T, E>;
    type IntoIter = std::slice::Iter<'a, Entry<T, E>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The result of a quorum that was reached: at least the required number of successes, each from a
/// different node, and all other results that had arrived by then.
///
/// Later results are in [`stragglers`](Self::stragglers). Iterating by value
/// returns the successes first, then the rest.
#[derive(Clone, Debug)]
pub struct Votes<T, E = Infallible> {
    pub(crate) successes: Vec<Reply<T>>,
    pub(crate) failures: Vec<Entry<T, E>>,
    pub(crate) required: usize,
    pub(crate) coverage: Coverage,
    /// The results of the stragglers, if there are any, and the function that restores their types.
    pub(crate) late: Option<(Arc<LateResults>, ReplyDecoder<T, E>)>,
    pub(crate) reply_headers: ReplyHeadersByNode,
}

impl<T, E> Votes<T, E> {
    /// The replies that count toward the quorum, in arrival order; never empty.
    pub fn successes(&self) -> &[Reply<T>] {
        &self.successes
    }

    /// The results that do not count toward the quorum, in arrival order: failed calls, and replies
    /// that `.success(..)` rejected (`Ok` in their entry).
    pub fn failures(&self) -> &[Entry<T, E>] {
        &self.failures
    }

    /// The [reply headers](crate::Context::reply_header) of `node`, or `None` if it sent none. They
    /// are only as trustworthy as the node, and are subject to the limits of [`Headers`].
    pub fn headers(&self, node: NodeId) -> Option<&Headers> {
        self.reply_headers.get(node)
    }

    /// The nodes that should have been called but were not: see [`Replies::missing`].
    pub fn missing(&self) -> &[String] {
        &self.coverage.missing
    }

    /// The number of nodes that should exist: see [`Replies::total`].
    pub fn total(&self) -> usize {
        self.coverage.total
    }

    /// The number of successes that were needed.
    pub fn required(&self) -> usize {
        self.required
    }
}

impl<T, E> IntoIterator for Votes<T, E> {
    type Item = Entry<T, E>;
    type IntoIter = std::vec::IntoIter<Entry<T, E>>;

    fn into_iter(self) -> Self::IntoIter {
        let mut entries: Vec<_> = self.successes.into_iter().map(Entry::from).collect();
        entries.extend(self.failures);
        entries.into_iter()
    }
}

/// The slot in which a unicast call stores the replying node and its reply headers. Only calls that
/// requested them have a slot. All clones belong to one call.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyMetadataSlot(Arc<OnceLock<(NodeRef, Headers)>>);

impl ReplyMetadataSlot {
    /// Stores the reply headers of this node.
    pub(crate) fn put(&self, node: NodeRef, headers: Headers) {
        self.0.set((node, headers)).discard("a call has one reply");
    }

    /// The node that has replied.
    pub(crate) fn node(&self) -> Option<&NodeRef> {
        self.0.get().map(|(node, _)| node)
    }

    /// The reply header of this key.
    pub(crate) fn header(&self, key: &str) -> Option<&str> {
        self.0.get()?.1.get(key)
    }

    /// All reply headers; empty if there was no reply.
    pub(crate) fn headers(&self) -> Headers {
        self.0.get().map(|(_, headers)| headers.clone()).unwrap_or_default()
    }

    /// Builds the full reply from the value and the elapsed time.
    pub(crate) fn reply<T>(&self, value: T, elapsed: Duration) -> FullReply<T> {
        let metadata = self.0.get().cloned();
        let (node, headers) = metadata.unwrap_or_else(|| (NodeRef::in_process(), Headers::new()));
        FullReply { node, value, elapsed, headers }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::call::error::attempt_log::AttemptLog;

    /// Returns a node whose name and id are derived from `number`.
    pub(crate) fn node(number: u8) -> NodeRef {
        NodeRef { id: NodeId::from_bytes([number; 32]), name: format!("n{number}@h").into() }
    }

    #[test]
    fn reply_converts_into_an_entry() {
        let elapsed = Duration::from_millis(3);
        let reply = Reply { node: node(1), value: 7, elapsed };
        assert_eq!(reply.node.to_string(), "n1@h");
        let entry: Entry<i32> = reply.into();
        assert_eq!((entry.node, entry.result), (node(1), Ok(7)));
        assert_eq!(entry.elapsed, elapsed);
    }

    #[test]
    fn reply_headers_are_found_by_node() {
        let mut headers = Headers::new();
        headers.insert("rows", "7").unwrap();
        let mut sent = ReplyHeadersByNode::default();
        sent.put(node(1).id, Headers::new());
        sent.put(node(2).id, headers.clone());
        assert_eq!((sent.get(node(1).id), sent.get(node(2).id)), (None, Some(&headers)));
    }

    fn entry(name: &str, result: Result<u8, CallError>) -> Entry<u8> {
        Entry {
            node: NodeRef { name: name.into(), ..node(1) },
            result,
            elapsed: Duration::from_millis(1),
        }
    }

    #[test]
    fn replies_keep_the_order_of_the_targets() {
        let silent = CallError::Deadline(AttemptLog::default());
        let replies = Replies::new(
            vec![entry("a@x", Ok(1)), entry("b@x", Err(silent.clone())), entry("c@x", Ok(3))],
            None,
        );
        assert_eq!((replies.len(), replies.is_empty(), replies.is_complete()), (3, false, false));
        assert_eq!(replies.ok().collect::<Vec<_>>(), [&1, &3]);
        let failed: Vec<_> = replies.failures().map(|(n, e)| (n.to_string(), e.clone())).collect();
        assert_eq!(failed, [("b@x".to_owned(), silent)]);
        let names: Vec<_> = (&replies).into_iter().map(|entry| entry.node.to_string()).collect();
        assert_eq!(names, ["a@x", "b@x", "c@x"]);
        assert_eq!(replies.into_iter().filter(|entry| entry.result.is_ok()).count(), 2);
    }

    #[test]
    fn replies_are_found_by_full_or_unique_short_name() {
        let replies = Replies::new(
            vec![entry("db@x", Ok(1)), entry("db@y", Ok(2)), entry("web@x", Ok(3))],
            None,
        );
        let get = |name| replies.get(name).map(|entry| entry.result.clone().unwrap());
        assert_eq!(get("db@y"), Some(2));
        assert_eq!(get("web"), Some(3));
        assert_eq!((get("db"), get("x"), get("we")), (None, None, None));
        assert!(replies.is_complete());
    }
}
