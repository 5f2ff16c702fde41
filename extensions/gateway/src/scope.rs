//! Authorization of a client: [`Scope`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};

/// What one client may call and read, among all that the gateway exposes: see
/// [`Gateway::scope`](crate::Gateway::scope). Everything that is not granted is forbidden, and
/// grants add up.
///
/// ```
/// use nebula_gateway::{Keys, Scope};
///
/// let tenant = 7;
/// let scope = Scope::none()
///     .service("Document", Keys::prefix(format!("{tenant}/")))
///     .method("Search", "find", Keys::all())
///     .events("Changed", Keys::prefix(format!("{tenant}/")))
///     .events("Invoiced", Keys::one(tenant));
/// ```
#[derive(Clone)]
#[must_use]
pub struct Scope {
    is_unrestricted: bool,
    grants: BTreeMap<Resource, Keys>,
    revoked: Option<Shared<BoxFuture<'static, ()>>>,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Resource {
    Service(String),
    Method(String, String),
    Events(String),
}

impl Scope {
    /// Grants nothing but the [public events](crate::Gateway::expose_public_events).
    pub fn none() -> Self {
        Self { is_unrestricted: false, grants: BTreeMap::new(), revoked: None }
    }

    /// Grants everything that the gateway exposes.
    pub fn all() -> Self {
        Self { is_unrestricted: true, ..Self::none() }
    }

    /// Grants the exposed methods and tools of a service, for these actor keys. A service that is
    /// not keyed needs [`Keys::all`].
    pub fn service(self, service: impl Into<String>, actors: Keys) -> Self {
        self.grant(Resource::Service(service.into()), actors)
    }

    /// Like [`service`](Self::service), for one method.
    pub fn method(
        self,
        service: impl Into<String>,
        method: impl Into<String>,
        actors: Keys,
    ) -> Self {
        self.grant(Resource::Method(service.into(), method.into()), actors)
    }

    /// Grants the events with this name and these event keys, whether they are live, retained or
    /// resumed. A client's `?key` can only narrow the grant.
    ///
    /// Only [`Keys::all`] includes events whose key is neither a string nor an integer in JSON.
    ///
    /// Event ids and the counts in `missed` reveal how many events other keys have, but nothing
    /// else.
    pub fn events(self, name: impl Into<String>, keys: Keys) -> Self {
        self.grant(Resource::Events(name.into()), keys)
    }

    /// Closes the client's event stream when `revoked` completes, such as at a logout or when its
    /// token expires. The browser then reconnects, and is authorized again. Calls ignore it.
    ///
    /// ```
    /// # use nebula_gateway::Scope;
    /// # async fn example(scope: Scope) {
    /// let scope = scope.until(tokio::time::sleep(std::time::Duration::from_secs(300)));
    /// # }
    /// ```
    pub fn until(mut self, revoked: impl Future<Output = ()> + Send + 'static) -> Self {
        self.revoked = Some(revoked.boxed().shared());
        self
    }

    fn grant(mut self, resource: Resource, keys: Keys) -> Self {
        self.grants.entry(resource).or_insert(NO_KEYS).extend(keys);
        self
    }

    /// The event keys that the client may read, or `None` if it may not subscribe.
    pub(crate) fn event_keys(&self, name: &str) -> Option<Keys> {
        if self.is_unrestricted {
            return Some(Keys::all());
        }
        self.grants.get(&Resource::Events(name.to_owned())).cloned()
    }

    /// Whether the client may call the method for any actor.
    pub(crate) fn allows_method(&self, service: &str, method: &str) -> bool {
        self.is_unrestricted || self.actor_keys(service, method).next().is_some()
    }

    pub(crate) fn allows_call(&self, service: &str, method: &str, actor: Option<&str>) -> bool {
        let allows = |keys: &Keys| keys.is_all || actor.is_some_and(|key| keys.contains(key));
        self.is_unrestricted || self.actor_keys(service, method).any(allows)
    }

    fn actor_keys(&self, service: &str, method: &str) -> impl Iterator<Item = &Keys> {
        let method = Resource::Method(service.to_owned(), method.to_owned());
        let resources = [Resource::Service(service.to_owned()), method];
        resources.into_iter().filter_map(|resource| self.grants.get(&resource))
    }

    pub(crate) fn into_revoked(self) -> BoxFuture<'static, ()> {
        self.revoked.map_or_else(|| std::future::pending().boxed(), |revoked| revoked.boxed())
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scope")
            .field("is_unrestricted", &self.is_unrestricted)
            .field("grants", &self.grants)
            .finish_non_exhaustive()
    }
}

/// The event keys or actor keys that a [`Scope`] grants. They are compared literally, so `*` or `#`
/// in a user's name is no wildcard.
///
/// ```
/// use nebula_gateway::Keys;
///
/// let rooms: Keys = ["lobby", "help"].into_iter().collect();
/// assert_ne!(rooms, Keys::one("lobby"));
/// ```
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Keys {
    pub(crate) is_all: bool,
    pub(crate) exact: BTreeSet<String>,
    pub(crate) prefixes: BTreeSet<String>,
}

const NO_KEYS: Keys = Keys { is_all: false, exact: BTreeSet::new(), prefixes: BTreeSet::new() };

impl Keys {
    /// Every key, and also calls and events without a key.
    pub fn all() -> Self {
        Self { is_all: true, ..NO_KEYS }
    }

    /// Exactly this string or integer.
    pub fn one(key: impl Display) -> Self {
        Self::from_iter([key])
    }

    /// The strings that start with `prefix`. End it with a separator that no tenant's name
    /// contains, because `acme` is also a prefix of `acme2/plan`.
    pub fn prefix(prefix: impl Into<String>) -> Self {
        Self { prefixes: [prefix.into()].into(), ..NO_KEYS }
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.is_all
            || self.exact.contains(key)
            || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    fn extend(&mut self, other: Self) {
        self.is_all |= other.is_all;
        self.exact.extend(other.exact);
        self.prefixes.extend(other.prefixes);
    }
}

impl<K: Display> FromIterator<K> for Keys {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        Self { exact: keys.into_iter().map(|key| key.to_string()).collect(), ..NO_KEYS }
    }
}
