//! The permission that is needed to serve a service, or to call one of its methods.
//!
//! Events, actors, locks and the other features are built from services with reserved names, so the
//! access policy is enforced on services alone. For example, a subscriber of `Sold` serves
//! `event:Sold`, and a publisher calls that service. Serving it therefore needs `Subscribe`, and
//! calling it needs `Publish`. `ServiceKind` classifies the names.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;

use nebula_util::text::Safe;

use crate::wire_keys::FEED_EVENT_METADATA;

/// Something that a policy can grant.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Permission<'a> {
    /// Call this service's method.
    Call(&'a str, &'a str),
    /// Serve this service, or host its actors.
    Serve(&'a str),
    /// Publish the events with this name.
    Publish(&'a str),
    /// Receive the events with this name.
    Subscribe(&'a str),
    /// Call this administrative method of a built-in service.
    Administer(&'a str, &'a str),
    /// Be a Raft voter.
    Vote,
    /// Run background jobs.
    RunJobs,
    /// Be a bridge.
    Bridge,
}

/// Who may call a method of a built-in service, where that differs from its other methods.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MethodAccess {
    /// Any member.
    Members,
    /// The nodes that may serve the service.
    Providers,
    /// The nodes that may administer the cluster.
    Admins,
}

/// Looks up the [`MethodAccess`] of a service's method, which is `None` for most.
pub type MethodAccessFn = fn(service: &str, method: &str) -> Option<MethodAccess>;

impl<'a> Permission<'a> {
    /// Returns what a provider of the service needs, or `None` if any member may serve it.
    /// `metadata` looks up a key in the service's metadata.
    pub fn to_serve(service: &'a str, metadata: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        match ServiceKind::new(service, metadata) {
            ServiceKind::Application(name) | ServiceKind::Lease(name) => Some(Self::Serve(name)),
            ServiceKind::EventReceiver(event) => Some(Self::Subscribe(event)),
            ServiceKind::EventLog(event) => Some(Self::Publish(event)),
            ServiceKind::Raft | ServiceKind::Locks => Some(Self::Vote),
            ServiceKind::JobAdmin => Some(Self::RunJobs),
            ServiceKind::Bridge => Some(Self::Bridge),
            ServiceKind::Diagnostics | ServiceKind::Open => None,
        }
    }

    /// Returns what a caller of the method needs, or `None` if any member may call it. The library
    /// that defines a built-in service can [override](MethodAccess) that for single methods.
    pub(crate) fn to_call(
        service: &'a str,
        method: &'a str,
        metadata: impl Fn(&str) -> Option<&'a str>,
        method_access: MethodAccessFn,
    ) -> Option<Self> {
        match method_access(service, method) {
            Some(MethodAccess::Members) => return None,
            Some(MethodAccess::Providers) => return Self::to_serve(service, metadata),
            Some(MethodAccess::Admins) => return Some(Self::Administer(service, method)),
            None => {}
        }

        match ServiceKind::new(service, metadata) {
            ServiceKind::Application(name) => Some(Self::Call(name, method)),
            ServiceKind::Lease(name) => Some(Self::Serve(name)),
            ServiceKind::EventReceiver(event) => Some(Self::Publish(event)),
            ServiceKind::EventLog(event) => Some(Self::Subscribe(event)),
            ServiceKind::Bridge => Some(Self::Bridge),
            // A new method of these is restricted by default.
            ServiceKind::Raft | ServiceKind::JobAdmin | ServiceKind::Diagnostics => {
                Some(Self::Administer(service, method))
            }
            ServiceKind::Locks | ServiceKind::Open => None,
        }
    }

    /// Turns an event name such as `Sold:2` into `Sold`, because rules apply to all versions.
    pub(super) fn without_version(self) -> Self {
        match self {
            Self::Publish(event) => Self::Publish(without_version(event)),
            Self::Subscribe(event) => Self::Subscribe(without_version(event)),
            other => other,
        }
    }
}

impl fmt::Display for Permission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(service, method) => write!(f, "call `{}.{}`", Safe(service), Safe(method)),
            Self::Serve(service) => write!(f, "serve `{}`", Safe(service)),
            Self::Publish(event) => write!(f, "publish `{}`", Safe(event)),
            Self::Subscribe(event) => write!(f, "subscribe to `{}`", Safe(event)),
            Self::Administer(service, method) => {
                write!(f, "administer (`{}.{}`)", Safe(service), Safe(method))
            }
            Self::Vote => f.write_str("be a voter"),
            Self::RunJobs => f.write_str("run jobs"),
            Self::Bridge => f.write_str("be a bridge"),
        }
    }
}

/// Whether an event needs no grant. These two only prompt job runners to read their table.
pub(super) fn is_open_event(event: &str) -> bool {
    matches!(event, "nebula.jobs" | "nebula.cancelled-jobs")
}

/// The purpose of a service, by the names that the protocol reserves.
enum ServiceKind<'a> {
    /// An application's service. An unknown built-in service counts as one, and so needs a grant.
    Application(&'a str),
    /// The service through which the holders of the lease of this service or cache reach each other.
    /// Its callers are providers too, so they also need `Serve`.
    Lease(&'a str),
    /// A subscription, a worker of a queue group, or the feed of a gateway.
    EventReceiver(&'a str),
    /// The events that a bridge exports to other clusters. Here the publisher serves, and the
    /// subscriber calls.
    EventLog(&'a str),
    Raft,
    Locks,
    JobAdmin,
    Bridge,
    Diagnostics,
    /// It needs no protection, or its handlers check the event that a request names.
    Open,
}

impl<'a> ServiceKind<'a> {
    fn new(service: &'a str, metadata: impl Fn(&str) -> Option<&'a str>) -> Self {
        if let Some(event) = service.strip_prefix("event:") {
            return Self::EventReceiver(before_at_sign(event));
        }

        // `nebula.keys.Cart` is matched as `("keys", "Cart")`, and `nebula.locks` as
        // `("locks", "")`. A name without the prefix becomes `("", "")`, and reaches the last arm.
        let built_in = service.strip_prefix("nebula.").unwrap_or_default();
        match built_in.split_once('.').unwrap_or((built_in, "")) {
            ("bridged", name) => Self::Application(name),
            ("keys" | "resync" | "cache", name) => Self::Lease(before_at_sign(name)),
            ("feed", _) => Self::EventReceiver(metadata(FEED_EVENT_METADATA).unwrap_or_default()),
            ("events", event) => Self::EventLog(event),
            ("votes", "") => Self::Raft,
            ("locks", "") => Self::Locks,
            ("jobs", _) => Self::JobAdmin,
            ("bridge" | "importer", "") | ("imports", _) => Self::Bridge,
            // A hub proves its tag, and checks each call that it forwards.
            ("hub", "") | ("leaf", "" | "publisher") => Self::Open,
            ("node", "") => Self::Diagnostics,
            ("replica" | "presence" | "dht", "") => Self::Open,
            ("publisher" | "topology" | "job-tables", "") | ("retained", _) => Self::Open,
            _ => Self::Application(before_at_sign(service)),
        }
    }
}

/// Removes the cluster of an import, or the queue group of a worker.
fn before_at_sign(name: &str) -> &str {
    name.split_once('@').map_or(name, |(name, _)| name)
}

fn without_version(event: &str) -> &str {
    let versioned = event.rsplit_once(':').filter(|(_, version)| version.parse::<u32>().is_ok());
    versioned.map_or(event, |(name, _)| name)
}
