//! The contracts that this process knows: those of the services of a node, and those of its
//! clients.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use macula::sorted::SortedMap;
use macula::sync::Mutex;

use super::info::{MethodInfo, ServiceInfo};

/// Contracts by the wire name of the service. The contract of a service that the node serves takes
/// precedence over the contract of the first client. The number of entries is bounded by the number
/// of service names in the program.
#[derive(Debug)]
pub(crate) struct ContractRegistry(Mutex<KnownContracts>);

#[derive(Debug, Default)]
struct KnownContracts {
    served: SortedMap<&'static str, &'static ServiceInfo>,
    called: SortedMap<&'static str, &'static ServiceInfo>,
}

impl ContractRegistry {
    /// Creates the registry with the contracts of the services of a node.
    pub(crate) fn new(served: impl Iterator<Item = &'static ServiceInfo>) -> Self {
        let served = served.map(|info| (info.service_name(), info)).collect();
        Self(Mutex::new(KnownContracts { served, called: SortedMap::new() }))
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
        let known = self.0.lock();
        let info = known.served.get(service).or_else(|| known.called.get(service)).copied()?;
        let mut methods = info.methods().iter();
        Some((info, methods.find(|known| known.method_name() == method)?))
    }

    /// Returns the contracts of [`all`](Self::all), each with whether the node serves it.
    pub(crate) fn with_roles(&self) -> Vec<(&'static ServiceInfo, bool)> {
        let known = self.0.lock();
        let called = known.called.iter().filter(|(name, _)| !known.served.contains_key(*name));
        let served = known.served.values().map(|info| (*info, true));
        served.chain(called.map(|(_, info)| (*info, false))).collect()
    }

    /// Returns all contracts, sorted by name.
    pub(crate) fn all(&self) -> Vec<&'static ServiceInfo> {
        let known = self.0.lock();
        let mut all = known.called.clone();
        all.extend(known.served.clone());
        all.into_values().collect()
    }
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
        // Without the served contract, that of the client is used.
        contracts.withdraw("Users");
        assert!(contracts.find("Users", "find").is_none());
        contracts.serve(&LATER);
        let names: Vec<_> = contracts.all().iter().map(|info| info.service_name()).collect();
        assert_eq!(names, ["Jobs", "Users"]);
    }
}
