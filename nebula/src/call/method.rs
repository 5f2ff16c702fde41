//! Identifies the method that a call targets.

use std::any::TypeId;
use std::sync::Arc;

use nebula_util::fnv::method_id;
use serde::{Deserialize, Serialize};

use crate::contract::info::signature::Signature;
use crate::contract::info::{MethodInfo, ServiceInfo};
use crate::contract::payload::method::{Method, Service};
use crate::serve::served::ServedService;
use crate::serve::slot::{ServedServiceRef, ServiceSlot};

/// The target method of a call, with the metadata available to the caller.
#[derive(Clone, Debug)]
pub(crate) enum CalledMethod {
    /// A method of a generated client, with its `MethodInfo` for the called service name.
    Typed(&'static ClientType, &'static MethodInfo),
    /// A method that is called by name.
    Named(Arc<NamedMethod>),
}

/// A type-erased descriptor of the generated client that a method belongs to.
#[derive(Debug)]
pub(crate) struct ClientType {
    pub(crate) service: &'static ServiceInfo,
    /// The type of the generated client. It distinguishes two contracts with the same name.
    pub(crate) client: TypeId,
}

/// A method identified by its service and method wire names.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamedMethod {
    service: Box<str>,
    name: Box<str>,
    id: u64,
    contract: Option<MethodContract>,
    /// Set for a stored call, which runs only where the method still has a compatible signature.
    signature: Option<StoredSignature>,
    /// Whether the caller knows that the method is idempotent, even without its contract.
    pub(super) is_declared_idempotent: bool,
    /// Whether the caller knows that leaves serve it, even without its contract.
    pub(super) is_on_leaves: bool,
}

impl NamedMethod {
    fn new(service: &str, name: &str) -> Self {
        let id = method_id(service, name);
        Self { service: service.into(), name: name.into(), id, ..Self::default() }
    }
}

/// A service and one of its methods, with their attributes.
pub(crate) type MethodContract = (&'static ServiceInfo, &'static MethodInfo);

impl CalledMethod {
    /// The method `M` of a generated client, whose service may be `renamed`.
    #[inline]
    pub(crate) fn typed<M: Method>(renamed: Option<&'static ServiceInfo>) -> Self {
        let client = const {
            &ClientType { service: <M::Api as Service>::INFO, client: TypeId::of::<M::Api>() }
        };
        Self::Typed(client, M::INFO.in_contract(renamed))
    }

    /// Creates the method with these wire names, with its contract if this process has it.
    pub(crate) fn named(service: &str, name: &str, contract: Option<MethodContract>) -> Self {
        Self::Named(Arc::new(NamedMethod { contract, ..NamedMethod::new(service, name) }))
    }

    /// Creates the method of a stored call. Without a contract it is treated as non-idempotent, so
    /// the call does not fail over while the first node may still be running it.
    pub(crate) fn stored(service: &str, name: &str, signature: StoredSignature) -> Self {
        let signature = Some(signature);
        Self::Named(Arc::new(NamedMethod { signature, ..NamedMethod::new(service, name) }))
    }

    /// Declares attributes of a method that is called by name, unless its contract is known, which
    /// then decides.
    #[cfg(feature = "json")]
    pub(crate) fn declare(&mut self, set: impl FnOnce(&mut NamedMethod)) {
        match self {
            Self::Named(method) if method.contract.is_none() => set(Arc::make_mut(method)),
            _ => {}
        }
    }

    #[inline]
    pub(crate) fn is_served_by_leaves(&self) -> bool {
        let is_declared = || matches!(self, Self::Named(method) if method.is_on_leaves);
        self.contract().map_or_else(is_declared, |(service, _)| service.is_served_by_leaves())
    }

    /// Whether the method is idempotent, as far as the caller knows.
    pub(crate) fn is_idempotent(&self) -> bool {
        self.is_declared_idempotent()
            || self.contract().is_some_and(|(_, method)| method.is_idempotent())
    }

    pub(crate) fn is_declared_idempotent(&self) -> bool {
        matches!(self, Self::Named(method) if method.is_declared_idempotent)
    }

    /// The method of a generated client; `None` for a call by name.
    #[inline]
    pub(crate) fn info(&self) -> Option<&'static MethodInfo> {
        match self {
            Self::Typed(_, info) => Some(info),
            Self::Named(_) => None,
        }
    }

    /// The signature saved with a stored call; `None` for other calls.
    #[inline]
    pub(crate) fn stored_signature(&self) -> Option<&StoredSignature> {
        match self {
            Self::Typed(..) => None,
            Self::Named(method) => method.signature.as_ref(),
        }
    }

    /// The wire names of the service and the method.
    pub(crate) fn names(&self) -> (&str, &str) {
        match self {
            Self::Typed(_, info) => (info.service_name(), info.method_name()),
            Self::Named(method) => (&method.service, &method.name),
        }
    }

    pub(crate) fn wire_id(&self) -> u64 {
        match self {
            Self::Typed(_, info) => info.wire_id(),
            Self::Named(method) => method.id,
        }
    }

    /// The contract of the method, if the caller knows it.
    #[inline]
    pub(crate) fn contract(&self) -> Option<MethodContract> {
        match self {
            Self::Typed(descriptor, info) => Some((descriptor.service, info)),
            Self::Named(method) => method.contract,
        }
    }

    /// The method's signature key, if the caller knows the contract.
    pub(crate) fn key(&self) -> Option<[u8; 8]> {
        self.contract().map(|(_, method)| method.key())
    }

    /// The contract of the generated client that makes the call.
    pub(crate) fn client(&self) -> Option<&'static ServiceInfo> {
        match self {
            Self::Typed(descriptor, _) => Some(descriptor.service),
            Self::Named(_) => None,
        }
    }

    /// Whether other nodes may call the service, as far as the caller knows.
    pub(crate) fn is_global(&self) -> bool {
        self.contract().is_none_or(|(service, _)| service.is_global())
    }

    /// The index of the method's defaults in its client.
    #[inline]
    pub(crate) fn index(&self) -> usize {
        match self {
            Self::Typed(_, info) => usize::from(info.position()),
            Self::Named(_) => 0,
        }
    }

    /// The index of the method in a service of this process; `None` if the service does not have
    /// it.
    #[inline]
    pub(crate) fn index_in(&self, served: &ServedService) -> Option<u16> {
        match self {
            Self::Typed(descriptor, info) => {
                (served.contract() == descriptor.client).then(|| info.position())
            }
            Self::Named(method) => {
                let mut methods = served.info().methods().iter();
                let found = methods.find(|info| info.method_name() == &*method.name);
                let stored = method.signature.as_ref();
                let found = found
                    .filter(|info| stored.is_none_or(|stored| stored.is_compatible_with(info)));
                found.map(|info| info.position())
            }
        }
    }

    /// The local service that has the method, whether or not it currently accepts calls, and the
    /// method's index.
    #[inline(always)]
    pub(crate) fn find_in<'s>(&self, slot: &'s ServiceSlot) -> Option<(ServedServiceRef<'s>, u16)> {
        let served = slot.get()?;
        let method_index = self.index_in(&served)?;
        Some((served, method_index))
    }
}

/// The key of a method's signature, and then its [shorter keys](MethodInfo::shorter_keys). 0.1 has
/// stored the [spellings](MethodInfo::spelling) of those signatures instead.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct StoredSignature(pub(super) Vec<u64>);

impl StoredSignature {
    /// Without a key, the call goes to any provider, which then checks the spellings.
    pub(crate) fn key(&self) -> Option<[u8; 8]> {
        self.0
            .first()
            .map(|key| key.to_be_bytes())
            .filter(|key| Signature::from_key(*key).is_some())
    }

    pub(crate) fn spellings(&self) -> &[u64] {
        // A method has at most eight arguments.
        if self.key().is_some() { &[] } else { &self.0[..self.0.len().min(9)] }
    }

    pub(crate) fn shorter_keys(&self) -> impl Iterator<Item = [u8; 8]> {
        self.0.iter().skip(1).filter(|_| self.key().is_some()).map(|key| key.to_be_bytes())
    }

    /// Whether the signatures differ at most in trailing optional arguments.
    pub(crate) fn is_compatible_with(&self, method: &MethodInfo) -> bool {
        let Some(key) = self.key() else { return method.accepts_spellings(&self.0) };
        self.0.contains(&u64::from_be_bytes(method.key()))
            || method.shorter_keys().any(|shorter| shorter == key)
    }
}
