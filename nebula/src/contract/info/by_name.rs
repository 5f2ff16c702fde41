//! A by-name registry of the contracts that a node serves or calls, and support for renamed
//! contracts.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};

use macula::directory::MAX_NAME_BYTES;
use nebula_util::collect::CollectMap as _;
use nebula_util::fnv::method_id;
use nebula_util::sync::Mutex;
use nebula_util::text::{Safe, is_hidden};

use super::{MethodInfo, ServiceInfo};

/// Contracts by the wire name of the service. The contract of a service that the node serves takes
/// precedence over the contract of the first client. The number of entries is bounded by the number
/// of service names in the program.
#[derive(Debug)]
pub(crate) struct ContractRegistry(Mutex<KnownContracts>);

#[derive(Debug, Default)]
struct KnownContracts {
    served: BTreeMap<&'static str, &'static ServiceInfo>,
    called: BTreeMap<&'static str, &'static ServiceInfo>,
}

impl ContractRegistry {
    /// Creates the registry with the contracts of the services of a node.
    pub(crate) fn new(served: impl Iterator<Item = &'static ServiceInfo>) -> Self {
        let served = served.map(|info| (info.service_name(), info)).collect_map();
        Self(Mutex::new(KnownContracts { served, called: BTreeMap::new() }))
    }

    /// Adds the contract of a client.
    pub(crate) fn add_client_contract(&self, info: &'static ServiceInfo) {
        self.0.lock().called.entry(info.service_name()).or_insert(info);
    }

    /// Adds the contract of a service that the node serves.
    pub(crate) fn serve(&self, info: &'static ServiceInfo) {
        self.0.lock().served.insert(info.service_name(), info);
    }

    /// Removes the contract of a service that the node no longer serves.
    pub(crate) fn withdraw(&self, service: &str) {
        self.0.lock().served.remove(service);
    }

    /// Finds a contract and its method by their wire names.
    pub(crate) fn find(
        &self,
        service: &str,
        method: &str,
    ) -> Option<(&'static ServiceInfo, &'static MethodInfo)> {
        let contracts = self.0.lock();
        let info =
            contracts.served.get(service).or_else(|| contracts.called.get(service)).copied()?;
        let mut methods = info.methods().iter();
        Some((info, methods.find(|known| known.method_name() == method)?))
    }

    /// Returns the contracts of [`all`](Self::all), each with whether the node serves it.
    pub(crate) fn served_and_called(&self) -> Vec<(&'static ServiceInfo, bool)> {
        let contracts = self.0.lock();
        let called =
            contracts.called.iter().filter(|(name, _)| !contracts.served.contains_key(*name));
        let served = contracts.served.values().map(|info| (*info, true));
        served.chain(called.map(|(_, info)| (*info, false))).collect()
    }

    /// Returns all contracts, sorted by name.
    pub(crate) fn all(&self) -> Vec<&'static ServiceInfo> {
        let contracts = self.0.lock();
        let mut all = contracts.called.clone();
        all.extend(contracts.served.clone());
        all.into_values().collect()
    }
}

/// The maximum length, in bytes, of an invalid name in an error.
const MAX_QUOTED_NAME_BYTES: usize = 64;

/// The error of an invalid service name.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid service name `{}`: {fault}", Safe(.name))]
pub struct BadServiceName {
    name: String,
    fault: BadServiceNameReason,
}

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
enum BadServiceNameReason {
    #[error("must not be empty")]
    Empty,
    #[error("must be at most {MAX_NAME_BYTES} bytes long, got {0}")]
    TooLong(usize),
    #[error("must not contain whitespace")]
    Whitespace,
    #[error("contains the invisible character {}; remove it", .0.escape_default())]
    InvisibleCharacter(char),
    #[error("must not contain `/`, which separates service and method on the wire")]
    Slash,
    #[error("two methods would have the same wire id; choose another name")]
    WireIdCollision,
}

/// The renamed contracts, by the type of their client and the new name. Entries are never removed,
/// like the contracts themselves. There are few, since the names are part of the program.
static RENAMED_CONTRACTS: Mutex<BTreeMap<(TypeId, &str), &ServiceInfo>> =
    Mutex::new(BTreeMap::new());

impl ServiceInfo {
    /// Returns this contract under another wire name. `client` is the type of its client.
    ///
    /// # Errors
    ///
    /// The name is invalid, by the same rules as in `#[service(name = "..")]`.
    pub(crate) fn named(
        &'static self,
        client: TypeId,
        name: &str,
    ) -> Result<&'static Self, BadServiceName> {
        if name == self.service_name() {
            return Ok(self);
        }
        let invalid = |fault| {
            let truncated =
                name.get(..name.floor_char_boundary(MAX_QUOTED_NAME_BYTES)).unwrap_or_default();
            BadServiceName { name: truncated.to_owned(), fault }
        };
        check(name).map_err(invalid)?;
        let mut known = RENAMED_CONTRACTS.lock();
        if let Some(known) = known.get(&(client, name)) {
            return Ok(known);
        }
        let mut methods: Vec<MethodInfo> = self.methods().iter().copied().cloned().collect();
        let id = |method: &MethodInfo| method_id(name, method.method_name());
        if methods.iter().map(id).collect::<BTreeSet<_>>().len() < methods.len() {
            return Err(invalid(BadServiceNameReason::WireIdCollision));
        }
        let name: &'static str = Box::leak(name.into());
        methods.iter_mut().for_each(|method| method.set_service(name));
        let methods: Vec<&'static MethodInfo> = Vec::leak(methods).iter().collect();
        let named: &'static Self = Box::leak(Box::new(self.renamed(name, Vec::leak(methods))));
        known.insert((client, name), named);
        Ok(named)
    }
}

impl MethodInfo {
    /// Returns this method as described by the renamed contract, if there is one.
    #[inline]
    pub(crate) fn in_contract(
        &'static self,
        renamed: Option<&'static ServiceInfo>,
    ) -> &'static Self {
        renamed.and_then(|info| info.at(self.position())).unwrap_or(self)
    }
}

fn check(name: &str) -> Result<(), BadServiceNameReason> {
    if name.is_empty() {
        return Err(BadServiceNameReason::Empty);
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(BadServiceNameReason::TooLong(name.len()));
    }
    if let Some(hidden) = name.chars().find(|character| is_hidden(*character)) {
        return Err(BadServiceNameReason::InvisibleCharacter(hidden));
    }
    if name.contains(char::is_whitespace) {
        return Err(BadServiceNameReason::Whitespace);
    }
    if name.contains('/') {
        return Err(BadServiceNameReason::Slash);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn served_contract_precedes_the_contract_of_a_client() {
        const FIND: MethodInfo = MethodInfo::new("Users", "find", "(u64)->u64");
        const SERVED: ServiceInfo = ServiceInfo::new("Users", &[&FIND]).on("&db");
        const CALLED: ServiceInfo = ServiceInfo::new("Users", &[]);
        const OTHER: ServiceInfo = ServiceInfo::new("Jobs", &[]);
        let contracts = ContractRegistry::new([&SERVED].into_iter());
        contracts.add_client_contract(&CALLED);
        contracts.add_client_contract(&OTHER);
        const LATER: ServiceInfo = ServiceInfo::new("Users", &[&FIND]);
        assert_eq!(contracts.find("Users", "find").unwrap().0.selector(), Some("&db"));
        assert!(contracts.find("Users", "put").is_none() && contracts.find("X", "find").is_none());
        contracts.serve(&LATER);
        assert_eq!(contracts.find("Users", "find").unwrap().0.selector(), None);
        // Once the served contract is withdrawn, lookups fall back to the client's contract.
        contracts.withdraw("Users");
        assert!(contracts.find("Users", "find").is_none());
        contracts.serve(&LATER);
        let names: Vec<_> = contracts.all().iter().map(|info| info.service_name()).collect();
        assert_eq!(names, ["Jobs", "Users"]);
    }

    const FIND: MethodInfo = MethodInfo::new("Users", "find", "(u64)->u64").index(3).idempotent();
    const USERS: ServiceInfo = ServiceInfo::new("Users", &[&FIND]).global().timeout_ms(70);
    static SERVICE: ServiceInfo = USERS;

    struct Client;
    struct Other;

    #[test]
    fn renamed_contract_changes_only_the_service_name_and_the_wire_ids() {
        let eu = SERVICE.named(TypeId::of::<Client>(), "users-eu").unwrap();
        assert_eq!((eu.service_name(), eu.is_global()), ("users-eu", true));
        assert_eq!(eu.default_timeout(), SERVICE.default_timeout());
        let find = eu.at(3).unwrap();
        assert_eq!((find.service_name(), find.method_name()), ("users-eu", "find"));
        assert_eq!(find.wire_id(), method_id("users-eu", "find"));
        assert_eq!((find.key(), find.is_idempotent()), (FIND.key(), true));
        assert_ne!(find.wire_id(), FIND.wire_id());
        let contract = SERVICE.at(3).unwrap();
        assert_eq!(contract.in_contract(Some(eu)).service_name(), "users-eu");
        assert_eq!(contract.in_contract(None).service_name(), "Users");
    }

    #[test]
    fn renamed_contract_is_cached_per_client_and_name() {
        let of = |client, name| SERVICE.named(client, name).unwrap();
        let (one, other) = (TypeId::of::<Client>(), TypeId::of::<Other>());
        assert!(std::ptr::eq(of(one, "users-us"), of(one, "users-us")));
        assert!(!std::ptr::eq(of(one, "users-us"), of(other, "users-us")));
        assert!(std::ptr::eq(of(one, "Users"), &raw const SERVICE));
    }

    #[test]
    fn invalid_service_name_is_rejected_with_a_reason() {
        let fault =
            |name: &str| SERVICE.named(TypeId::of::<Client>(), name).unwrap_err().to_string();
        assert_eq!(fault(""), "invalid service name ``: must not be empty");
        let long = "x".repeat(MAX_NAME_BYTES + 1);
        assert!(fault(&long).ends_with("must be at most 128 bytes long, got 129"));
        assert!(SERVICE.named(TypeId::of::<Client>(), &long[1..]).is_ok());
        assert!(fault("a b").ends_with("must not contain whitespace"));
        assert!(fault("a\n").contains("contains the invisible character \\n;"));
        assert!(fault("a\u{200b}").contains("contains the invisible character \\u{200b};"));
        assert!(fault("a/b").contains("`/`"));
    }
}
