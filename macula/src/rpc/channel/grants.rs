//! Authorizes the requests of a peer, and aborts its streams when it loses their permission.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::Channel;
use crate::rpc::signed::Origin;
use crate::rpc::{LEAF_DENIAL, Method, Service};
use crate::transport::link::PeerLink;
use crate::trust::access::audit::log_admin_call;
use crate::trust::access::{AccessPolicy, Denial, Permission, Principal};
use crate::trust::store::TrustStore;

/// What the peer of a channel may call. It is replaced when the policy or the peer's certificate
/// changes.
#[derive(Debug)]
pub(super) struct Grants {
    principal: Principal,
    policy: Option<Arc<AccessPolicy>>,
}

impl Grants {
    pub(super) fn new(link: &PeerLink, trust: &TrustStore) -> Self {
        let policy = trust.policy.load();
        // A peer that has proved a cluster secret stays connected when its certificate expires.
        let certificate = link.trust.lock().proofs.certificate.clone();
        let certificate = certificate.filter(|certificate| {
            policy.recheck(certificate, &trust.revocations.lock(), trust.now()).is_ok()
        });
        Self {
            principal: Principal { node: link.peer.id, certificate },
            policy: policy.access.clone(),
        }
    }

    fn check(&self, permission: Option<Permission<'_>>) -> Result<(), Denial> {
        let needed = self.policy.as_ref().zip(permission);
        needed.map_or(Ok(()), |(policy, permission)| policy.check(&self.principal, permission))
    }
}

impl Channel {
    fn permission<'a>(&self, service: &'a Service, method: &'a Method) -> Option<Permission<'a>> {
        let metadata = |key: &str| service.metadata.get(key).map(String::as_str);
        Permission::to_call(&service.name, &method.name, metadata, self.server.trust.method_access)
    }

    /// Increases whenever [`authorize`](Self::authorize) may decide differently.
    #[inline]
    pub(in crate::rpc) fn grants_version(&self) -> u64 {
        self.grants_version.load(Ordering::Acquire)
    }

    /// Checks that the peer may call the method. Returns whether that also holds for its later
    /// calls, because they need no entry in the audit log. The error is the reason for the reply.
    pub(in crate::rpc) fn authorize(
        &self,
        service: &Service,
        method: &Method,
    ) -> Result<bool, Bytes> {
        if self.link.is_leaf && !service.handler.is_open_to_leaves() {
            self.log_denied_call(None, method.id, "the service is not open to leaves");
            return Err(Bytes::from_static(LEAF_DENIAL));
        }

        let permission = self.permission(service, method);
        let is_admin_call = matches!(permission, Some(Permission::Administer(..)));
        let checked = self.grants.lock().check(permission);
        if let Err(denial) = &checked {
            self.server.trust.audit.record(denial);
            if denial.is_enforced {
                return Err(denial.to_reply());
            }
        }

        if is_admin_call {
            let principal = self.grants.lock().principal.clone();
            log_admin_call(&principal, &service.name, &method.name);
        }
        Ok(checked.is_ok() && !is_admin_call)
    }

    /// Like [`authorize`](Self::authorize), for a call that the peer has only forwarded.
    pub(in crate::rpc) fn authorize_origin(
        &self,
        origin: &Origin,
        service: &Service,
        method: &Method,
    ) -> Result<(), Bytes> {
        // Built-in services take their caller for a connected peer.
        if service.handler.is_internal() || (origin.is_leaf && !service.handler.is_open_to_leaves())
        {
            self.log_denied_call(Some(origin), method.id, "the service is not open to leaves");
            return Err(Bytes::from_static(LEAF_DENIAL));
        }
        let trust = &self.server.trust;
        let policy = trust.policy.load();
        let needed = policy.access.as_ref().zip(self.permission(service, method));
        let denial = needed
            .and_then(|(policy, permission)| policy.check(&origin.principal, permission).err());
        denial.iter().for_each(|denial| trust.audit.record(denial));
        denial.filter(|denial| denial.is_enforced).map_or(Ok(()), |denial| Err(denial.to_reply()))
    }

    /// Logs a denial of the method with this wire id that is not due to the policy.
    #[cold]
    pub(in crate::rpc) fn log_denied_call(
        &self,
        origin: Option<&Origin>,
        method: u64,
        reason: &str,
    ) {
        if let Some((service, _, method)) = self.server.services.load().find(method) {
            let peer = || self.grants.lock().principal.clone();
            let principal = origin.map_or_else(peer, |origin| origin.principal.clone());
            let call = Permission::Call(&service.name, &method.name);
            self.server.trust.audit.log_denied_call(principal, call, reason);
        }
    }

    /// Adopts the current policy and certificate, and checks the peer's open streams. Call this
    /// periodically, because a call that was admitted before a change can open its stream later.
    pub(crate) fn reauthorize(&self) {
        let current = Grants::new(&self.link, &self.server.trust);
        let has_policy = current.policy.is_some();
        let mut grants = self.grants.lock();
        let certificates =
            grants.principal.certificate.as_ref().zip(current.principal.certificate.as_ref());
        let has_new_identity = certificates.is_some_and(|(old, new)| old.id != new.id);
        let policy = |grants: &Grants| grants.policy.as_ref().map(Arc::as_ptr);
        if grants.principal != current.principal || policy(&grants) != policy(&current) {
            *grants = current;
            self.grants_version.fetch_add(1, Ordering::Release);
        }
        drop(grants);
        if !has_policy && !has_new_identity {
            return;
        }
        let services = self.server.services.load();
        for (method, control) in self.running.streams() {
            if let Some((origin, (service, _, method))) =
                control.origin().zip(services.find(method))
            {
                if self.authorize_origin(origin, service, method).is_err() {
                    control.abort();
                }
                continue;
            }
            let needed = services
                .find(method)
                .and_then(|(service, _, found)| self.permission(service, found));
            let denial = self.grants.lock().check(needed).err();
            denial.iter().for_each(|denial| self.server.trust.audit.record(denial));
            // A plugin or the handler may have authorized the stream by the former name or tags.
            if has_new_identity {
                self.log_denied_call(
                    None,
                    method,
                    "the caller's identity has changed during its stream",
                );
            }
            if has_new_identity || denial.is_some_and(|denial| denial.is_enforced) {
                control.abort();
            }
        }
    }
}
