//! Stands in for the features that are off, so that using one gives an error that names it.
//!
//! The compiler names the feature of a missing module or type by itself, but not that of a method.

use macula::HUB;
use macula::Mesh;
use macula::directory::View;

use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::plan::no_candidates::NoCandidates;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::proxy::{ProviderQuery, Proxied, Proxy, Role};
use crate::contract::error::{Error, Result};
use crate::contract::info::is_internal_service;
use crate::node::feature::Setup;

pub(super) fn install(setup: &mut Setup<'_>) -> Result<()> {
    if !cfg!(feature = "fleets") && (setup.is_proxied || setup.tags.contains(HUB)) {
        return Err(Error::msg(needs_feature("a hub or a leaf", "fleets")));
    }
    if !cfg!(all(feature = "bridges", feature = "fleets")) {
        setup.proxies.push(Box::new(AbsentProxies));
    }
    Ok(())
}

fn needs_feature(what: &str, feature: &str) -> String {
    format!("{what} needs the Cargo feature `{feature}` of nebula-rpc")
}

/// Rejects the calls that only an absent proxy could send.
struct AbsentProxies;

/// What the method's calls are, and the absent feature that they need.
fn lacks(method: &CalledMethod) -> Option<(&'static str, &'static str)> {
    let (service, _) = method.names();
    if !cfg!(feature = "fleets") && method.is_served_by_leaves() {
        Some(("a call to leaves", "fleets"))
    } else if !cfg!(feature = "bridges") && service.contains('@') && !is_internal_service(service) {
        Some(("a call to another cluster", "bridges"))
    } else {
        None
    }
}

impl Proxy for AbsentProxies {
    fn role(&self, _: &Mesh, method: &CalledMethod) -> Option<Role> {
        lacks(method).map(|_| Role::Exclusive { is_numerous: false })
    }

    fn known(&self, query: ProviderQuery<'_>, _: &View) -> Option<Result<Proxied, NoCandidates>> {
        Some(Err(NoCandidates::Final(self.report(query.call))))
    }

    fn report(&self, call: &OutgoingCall) -> CandidateReport {
        let (what, feature) = lacks(&call.method).unwrap_or_default();
        call.empty_report().with_fatal_error(&needs_feature(what, feature))
    }
}

/// Declares methods that no program can call, because nothing implements their bound.
macro_rules! absent_methods {
    ($feature:literal, $message:literal, $bound:ident;
     $($owner:ty { $($name:ident $(<$generic:ident>)? ($($arg:ident),*);)* })*) => {
        #[cfg(not(feature = $feature))]
        const _: () = {
            #[diagnostic::on_unimplemented(message = $message, label = "this method is not compiled")]
            pub trait $bound {}

            $(#[doc(hidden)]
            impl $owner {
                $(pub fn $name<$($generic)?>(&self, $($arg: impl Sized),*) -> !
                where
                    for<'a> &'a (): $bound,
                {
                    unreachable!("no type has the bound")
                })*
            })*
        };
    };
}

absent_methods! {
    "events", "events need the Cargo feature `events` of nebula-rpc", Events;
    crate::node::Node { publish(_event); subscribe<E>(); }
    crate::node::cluster::ClusterHandle<'_> { subscribers<E>(); watch_events(_name, _key); }
}

absent_methods! {
    "shared-state", "shared state needs the Cargo feature `shared-state` of nebula-rpc", SharedState;
    crate::node::Node { shared(_key); }
}

absent_methods! {
    "locks", "locks and periodic jobs need the Cargo feature `locks` of nebula-rpc", Locks;
    crate::node::Node { lock(_name); every(_name, _period, _job); }
    crate::node::cluster::ClusterHandle<'_> { leader(_name); watch_leader(_name); held_locks(); }
}

absent_methods! {
    "cache", "coherent caches need the Cargo feature `cache` of nebula-rpc", Caches;
    crate::node::Node { cache(_name, _load); }
}

absent_methods! {
    "dht", "the DHT needs the Cargo feature `dht` of nebula-rpc", Dht;
    crate::node::Node { dht(); }
}

absent_methods! {
    "fleets", "leaves need the Cargo feature `fleets` of nebula-rpc", Fleets;
    crate::node::cluster::ClusterHandle<'_> { leaves(_selector); watch_leaves(_selector); }
}
