//! A node's service table, which can change at runtime.
//!
//! Guarantee: a request looks up its method without locking, in one snapshot from either before or
//! after a change. A running call keeps the service that it found, regardless of later changes.
//!
//! A table is immutable, and each change builds a replacement. The table also provides the services
//! for the node's directory record: the *advertised* ones, and the [`Standing`]s, which tell quorum
//! calls about replica counts and about services that are starting or withdrawn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::directory::standing::{Advertising, Standing, Standings, service_hash};
use crate::directory::{MAX_RECORD_BYTES, NodeRecord, ServiceRecord};
use crate::error::ServeError;
use crate::rpc::{Method, Service};

/// Services, indexed by method wire id.
#[derive(Default)]
pub(crate) struct ServiceTable {
    /// Increases with each replacement.
    pub(crate) version: u64,
    services: Vec<Arc<Service>>,
    /// The size of each service in the node record, in bytes.
    sizes: Vec<usize>,
    /// For each wire id, the service and the index of the method in it.
    methods: BTreeMap<u64, (Arc<Service>, usize)>,
    standings: Vec<Standing>,
    resyncing: Vec<u64>,
}

impl ServiceTable {
    /// Creates a table of these services. It only borrows them, so a failure never drops a handler.
    pub(crate) fn new(services: &[Arc<Service>]) -> Result<Self, ServeError> {
        Self::default().with(services)
    }

    /// Creates a replacement table with these services. Services already in this table are not
    /// validated again.
    ///
    /// # Errors
    ///
    /// Rejects duplicate service names, duplicate method wire ids, and a service that cannot be
    /// represented in a record.
    pub(crate) fn with(&self, services: &[Arc<Service>]) -> Result<Self, ServeError> {
        let known_sizes: BTreeMap<_, _> =
            self.services.iter().map(Arc::as_ptr).zip(self.sizes.iter().copied()).collect();
        let mut sizes = Vec::with_capacity(services.len());
        let mut methods: BTreeMap<u64, (Arc<Service>, usize)> = BTreeMap::new();
        let mut names = BTreeSet::new();

        for service in services {
            if !names.insert(&service.name) {
                return Err(ServeError::DuplicateService(service.name.clone()));
            }
            sizes.push(match known_sizes.get(&Arc::as_ptr(service)) {
                Some(size) => *size,
                None => service.record().size()?,
            });

            for (method_index, method) in service.methods.iter().enumerate() {
                let path = |service: &Service, method: &Method| {
                    format!("{}/{}", service.name, method.name)
                };
                if let Some((other, other_index)) =
                    methods.insert(method.id, (service.clone(), method_index))
                {
                    let other = other.methods.get(other_index).map(|method| path(&other, method));
                    let other = other.unwrap_or_default();
                    return Err(ServeError::MethodCollision(other, path(service, method)));
                }
            }
        }

        let standings = self.standings_of(services);
        let resyncing = services.iter().filter(|service| service.handler.resyncs());
        let resyncing = resyncing.map(|service| service_hash(&service.name)).collect();
        let services = services.to_vec();
        Ok(Self { version: self.version + 1, services, sizes, methods, standings, resyncing })
    }

    /// The standings of `services`.
    ///
    /// A service that is not advertised is `Withdrawn` if this table, which is being replaced,
    /// shows that it was advertised before. Otherwise it is `Starting`.
    fn standings_of(&self, services: &[Arc<Service>]) -> Vec<Standing> {
        let mut started = self.standings.clone();
        started.retain(|standing| standing.state != Advertising::Starting);
        started.sort_unstable_by_key(|standing| standing.service);

        let standing = |service: &Arc<Service>| {
            let replicas = service.handler.replicas()?;
            let hash = service_hash(&service.name);
            let state = if service.advertised {
                Advertising::Advertised
            } else if started.binary_search_by_key(&hash, |standing| standing.service).is_ok() {
                Advertising::Withdrawn
            } else {
                Advertising::Starting
            };
            Some(Standing { service: hash, replicas, state })
        };

        services.iter().filter_map(standing).collect()
    }

    /// The standings for the node's record.
    pub(crate) fn standings(&self) -> Standings {
        let declared = self.standings.iter().filter(|standing| !standing.is_implied());
        let group = self.services.iter().find_map(|service| service.handler.replica_group());
        Standings {
            services: declared.copied().collect(),
            resyncing: self.resyncing.clone(),
            group: group.map(str::to_owned),
        }
    }

    /// The size of all services in the node record, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.sizes.iter().sum()
    }

    /// The services in the order of their registration.
    pub(crate) fn services(&self) -> &[Arc<Service>] {
        &self.services
    }

    /// The records of the advertised services. Additional signature hashes of
    /// methods are included only if they fit, because they must not prevent a node from starting.
    pub(crate) fn records(&self) -> Vec<ServiceRecord> {
        let advertised = || self.services.iter().filter(|service| service.advertised);
        let with_all_hashes: Vec<_> =
            advertised().map(|service| service.record_with_all_hashes()).collect();
        match postcard::to_vec(&with_all_hashes) {
            Ok(bytes) if bytes.len() <= MAX_RECORD_BYTES / 2 => with_all_hashes,
            _ => advertised().map(|service| service.record()).collect(),
        }
    }

    /// Replaces the services and the standings of the node's record.
    pub(crate) fn declare_in(&self, record: &mut NodeRecord) {
        record.services = self.records();
        record.optional.standings = self.standings();
    }

    /// Looks up a wire id. Returns the service, the method's index in it, and the method.
    pub(crate) fn find(&self, method: u64) -> Option<(&Arc<Service>, usize, &Method)> {
        let (service, method_index) = self.methods.get(&method)?;
        Some((service, *method_index, service.methods.get(*method_index)?))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use super::*;
    use crate::directory::RecordError;
    use crate::rpc::admission::Gate;
    use crate::rpc::{Answer, Handler, HandlerError, Incoming};

    struct Never;

    impl Handler for Never {
        fn handle(
            &self,
            _: Incoming,
        ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
            Box::pin(std::future::pending())
        }
    }

    fn service(name: &str, methods: &[u64]) -> Arc<Service> {
        let method = |id: &u64| Method::new(format!("m{id}"), *id, [0; 8], Gate::new(1, 0));
        Arc::new(Service::new(name, methods.iter().map(method), Arc::new(Never)))
    }

    fn refused<const N: usize>(services: [Arc<Service>; N]) -> ServeError {
        ServiceTable::new(&services).err().unwrap()
    }

    #[test]
    fn service_table_finds_all_methods_and_lists_only_advertised_services() {
        let hidden = Service::clone(&service("b", &[7])).advertised(false);
        let table = ServiceTable::new(&[service("a", &[3, 5]), hidden.into()]).unwrap();
        let find = |id| {
            let (service, method_index, method) = table.find(id)?;
            Some((&*service.name, method_index, method.id))
        };
        assert_eq!(find(3), Some(("a", 0, 3)));
        assert_eq!(find(5), Some(("a", 1, 5)));
        assert_eq!(find(7), Some(("b", 0, 7)), "advertised or not");
        assert_eq!(find(4), None);
        let names: Vec<_> = table.records().into_iter().map(|record| record.name).collect();
        assert_eq!(names, ["a"]);
    }

    #[test]
    fn standby_that_resynchronizes_says_so_but_has_no_standing() {
        struct Standby;

        impl Handler for Standby {
            fn handle(&self, _: Incoming) -> crate::rpc::HandlerFuture {
                Box::pin(std::future::pending())
            }

            fn resyncs(&self) -> bool {
                true
            }
        }

        let standby = Service::new("a", [], Arc::new(Standby)).advertised(false);
        let resyncing = vec![service_hash("a")];
        let table = ServiceTable::new(&[standby.into()]).unwrap();
        assert_eq!(table.standings(), Standings { resyncing, ..Standings::default() });
    }

    #[test]
    fn service_table_rejects_duplicate_names_colliding_methods_and_empty_names() {
        let twice = refused([service("a", &[1]), service("a", &[2])]);
        assert_eq!(twice, ServeError::DuplicateService("a".into()));
        let clash = refused([service("a", &[1]), service("b", &[2, 1])]);
        assert_eq!(clash, ServeError::MethodCollision("a/m1".into(), "b/m1".into()));
        let nameless = Service::clone(&service("", &[])).advertised(false);
        let length = RecordError::Length { field: "service name", bytes: 0, least: 1, most: 128 };
        assert_eq!(refused([nameless.into()]), ServeError::Record(length));
    }
}
