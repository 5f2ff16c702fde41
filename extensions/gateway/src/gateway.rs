//! The gateway builder: [`Gateway`].

mod router;
mod tools;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;

use axum::http::request::Parts;
use nebula::{Headers, Node, Status};

use crate::access::AccessControl;
use crate::cors::normalize_origin;
use crate::login::Login;
use crate::mcp::Tool;
use crate::scope::Scope;
use crate::settings::ApiSettings;

/// Default limit for a request body: 1 MiB.
const DEFAULT_MAX_BODY: usize = 1 << 20;

/// Exposes selected services and events of a cluster over HTTP.
///
/// A call is `POST /Service/method`. The body holds the arguments, as a JSON object keyed by name
/// or as an array. The response is the result as JSON, or one line per item for a stream.
///
/// `GET /openapi.json` describes the exposed API. If the router is nested in another router,
/// `servers` holds its path. To generate a Python client, run
/// `openapi-python-client generate --url http://127.0.0.1:8080/openapi.json`.
///
/// Stream and event responses carry the headers `x-accel-buffering: no`, which disables buffering
/// in nginx, and `cache-control: no-cache, no-transform`, which keeps other proxies from
/// compressing them.
#[must_use = "a gateway does nothing until its `router()` is served"]
pub struct Gateway {
    node: Node,
    settings: ApiSettings,
    /// The names of the exposed methods, by service.
    methods: BTreeMap<String, BTreeSet<String>>,
    events: BTreeSet<String>,
    multiplexes_events: bool,
    /// By service and method name.
    tools: BTreeMap<(String, String), Tool>,
    login: Option<Login>,
    access: AccessControl,
    max_body: usize,
    origins: BTreeSet<String>,
    compression: bool,
    trace_ids: bool,
    /// `None` acts like `false`, but also logs a warning: see `redact_errors`.
    redacts_errors: Option<bool>,
}

impl Gateway {
    /// Creates a gateway that makes its calls through `node` and exposes nothing yet.
    pub fn new(node: &Node) -> Self {
        Self {
            node: node.clone(),
            settings: ApiSettings {
                title: node.name().to_owned(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                adapts_schemas: true,
                checks_arguments: true,
                has_mcp_sessions: false,
            },
            methods: BTreeMap::new(),
            events: BTreeSet::new(),
            multiplexes_events: false,
            tools: BTreeMap::new(),
            login: None,
            access: AccessControl::default(),
            max_body: DEFAULT_MAX_BODY,
            origins: BTreeSet::new(),
            compression: true,
            trace_ids: true,
            redacts_errors: None,
        }
    }

    /// Exposes methods of a service, by their wire names. The service need not be running yet.
    /// Methods that take a stream cannot be called over HTTP.
    pub fn expose(
        mut self,
        service: impl Into<String>,
        methods: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let exposed = self.methods.entry(service.into()).or_default();
        exposed.extend(methods.into_iter().map(Into::into));
        self
    }

    /// Exposes the events of this name, from all nodes, as server-sent events. `?key=lobby` filters
    /// for events whose key equals that string or matches that [pattern](nebula::pubsub::Pattern). A
    /// string that is not a valid pattern, such as `New York`, matches only itself.
    ///
    /// **Without a [`scope`](Self::scope), every client can read all of these events.** If the
    /// gateway has a [`caller`](Self::caller), it then warns in its log and in `nebula doctor`.
    ///
    /// Once the response has begun, the client gets each event or `missed`, as a Rust subscriber
    /// does. If a queue overflows, the keys with the largest backlog lose their events first. A
    /// hidden node or a leaf cannot subscribe, and falls back to a lossy
    /// [tap](nebula::extend::diagnostics::Diagnostics::watch_events).
    ///
    /// A new client is not told of retained events that were evicted, because a page that reloads
    /// after `missed` would never stop. It can also get an outdated retained event, if the update
    /// was lost on its way to the gateway.
    pub fn expose_events(mut self, name: impl Into<String>) -> Self {
        self.events.insert(name.into());
        self
    }

    /// Like [`expose_events`](Self::expose_events), for events that every admitted client may read,
    /// whatever its [`scope`](Self::scope).
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// let app = nebula_gateway::Gateway::new(node).expose_public_events("PriceChanged").router();
    /// # }
    /// ```
    pub fn expose_public_events(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.access.public_events.insert(name.clone());
        self.expose_events(name)
    }

    /// Sets whether `GET /events?Message=lobby&Typing` streams several of the exposed event types
    /// over one connection. Disabled by default. Over HTTP/1.1, a browser opens only six connections
    /// per site, so six separate streams block all its other requests.
    ///
    /// Each of up to 64 parameters names a type, optionally with a key or a pattern. The data of an
    /// event is `{"type": "Message", "event": …}`, and that of `missed` is
    /// `{"type": "Message", "count": 3}`, with `null` for an unknown count. Each type has the
    /// guarantees of [`expose_events`](Self::expose_events), but there is no order between types.
    ///
    /// The request gets 403 if a type is not exposed, or is outside the [`scope`](Self::scope).
    /// **A rule that restricts events by their path, as in a proxy, does not cover this route.**
    /// The OpenAPI document does not list it. `nebula gateway` has `--multiplex-events`.
    ///
    /// ```
    /// # fn example(gateway: nebula_gateway::Gateway) -> axum::Router {
    /// gateway.expose_events("Message").expose_events("Typing").multiplex_events(true).router()
    /// # }
    /// ```
    pub fn multiplex_events(mut self, enabled: bool) -> Self {
        self.multiplexes_events = enabled;
        self
    }

    /// Sets whether schemas are rewritten to the forms that OpenAPI generators and MCP hosts handle.
    /// Enabled by default.
    ///
    /// When disabled, they are served as the nodes describe them, with formats such as `uint64`.
    ///
    /// The JSON of requests and responses is the same either way. `nebula gateway` has
    /// `--no-adapt-schemas`.
    ///
    /// | in the type's schema | in OpenAPI | in an MCP tool |
    /// |---|---|---|
    /// | a definition | a component | inlined, unless it is recursive or exceeds 256 KiB or 32 levels |
    /// | an integer | `int32` if that holds all values, and otherwise `int64` | no `format`, and no bound beyond 2⁵³ |
    /// | `null` alone, as for `()` | a nullable string whose `enum` has only `null`, because generators have no null type | unchanged |
    /// | a tuple | also has `items` | also has `items` |
    /// | an enum with `tag` | also has a `discriminator` | `oneOf` in arguments |
    /// | an enum in a result | unchanged | also admits unlisted variants |
    /// | a `format` that validators do not know | unchanged | moved to the `description` |
    /// | a field with `default` that every sample writes | required, if no request contains its struct and it cannot be `null` | optional, because a node with another version of the type may omit it |
    /// | a type named `Status` | keeps its name; the gateway's error body becomes `NebulaStatus` | inlined |
    pub fn adapt_schemas(mut self, enabled: bool) -> Self {
        self.settings.adapts_schemas = enabled;
        self
    }

    /// Tells clients how to authenticate: in the `www-authenticate` header of each 401 response, and
    /// in the OpenAPI document. Defaults to a bearer token.
    ///
    /// This checks nothing. Verify the credentials in [`caller`](Self::caller).
    pub fn login(mut self, login: Login) -> Self {
        self.login = Some(login);
        self
    }

    /// Sets the authentication hook, which identifies the caller of a request, such as the user of
    /// a session.
    ///
    /// The headers that the hook returns are sent with the call, where plugins such as `Authorize`
    /// can read them. If the hook returns a status, that status is the response and no call is
    /// made. Without a hook, anyone may call the exposed methods.
    ///
    /// Event routes are an exception, because a browser never reconnects after an error. If the
    /// request has `Accept: text/event-stream`, they answer 408, 429 and 5xx with 200 and an empty
    /// stream.
    ///
    /// A header is large enough for an OpenID Connect token. `nebula-key` confines the client to
    /// one actor. The OpenAPI document lists that header as a parameter of keyed methods, which is
    /// required only without a hook. Only a [`scope`](Self::scope) restricts events.
    ///
    /// In a call, the client's `nebula-timeout` covers this hook and `scope`. Otherwise they have no
    /// deadline, so set a timeout on their I/O.
    ///
    /// Only the hook can set `nebula-priority`, so that a client cannot raise its own priority.
    ///
    /// ```
    /// use axum::http::request::Parts;
    /// use nebula::{Headers, Node, Status};
    /// use nebula_gateway::Gateway;
    ///
    /// async fn user_of(request: Parts) -> Result<Headers, Status> {
    ///     let token = request.headers.get("authorization").and_then(|value| value.to_str().ok());
    ///     let user = match token {
    ///         Some("Bearer 1234") => "ada",
    ///         _ => return Err(Status::unauthorized("log in first")),
    ///     };
    ///     let mut headers = Headers::new();
    ///     headers.insert("user", user).map_err(|_| Status::bad_request("the name is too long"))?;
    ///     Ok(headers)
    /// }
    ///
    /// # fn example(node: &Node) {
    /// let app = Gateway::new(node).expose("Users", ["find"]).caller(user_of).router();
    /// # }
    /// ```
    pub fn caller<F, R>(mut self, identify: F) -> Self
    where
        F: Fn(Parts) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Headers, Status>> + Send + 'static,
    {
        self.access.caller = Some(Box::new(move |request| Box::pin(identify(request))));
        self
    }

    /// Sets the authorization hook, which decides what a client may call and read. It runs for each
    /// request, and gets only the headers that [`caller`](Self::caller) has returned.
    ///
    /// The [`Scope`] applies to calls, tools and events alike, however the client passes an actor
    /// key. A request outside it gets 403. The tool list and `/openapi.json` show only what it
    /// grants, so that document then needs a login too. A status from the hook is the response.
    ///
    /// ```
    /// use nebula::{Headers, Status};
    /// use nebula_gateway::{Gateway, Keys, Scope};
    ///
    /// async fn own_cart(caller: Headers) -> Result<Scope, Status> {
    ///     let user = caller.get("user").ok_or(Status::unauthorized("log in first"))?;
    ///     Ok(Scope::none().service("Cart", Keys::one(user)).events("Added", Keys::one(user)))
    /// }
    ///
    /// # fn example(gateway: Gateway) {
    /// let app = gateway.expose("Cart", ["add"]).expose_events("Added").scope(own_cart).router();
    /// # }
    /// ```
    pub fn scope<F, R>(mut self, authorize: F) -> Self
    where
        F: Fn(Headers) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Scope, Status>> + Send + 'static,
    {
        self.access.scope = Some(Box::new(move |caller| Box::pin(authorize(caller))));
        self
    }

    /// Sets whether clients are kept from seeing a method's error that is a `String`, or whose type
    /// does not implement [`IntoStatus`](nebula::IntoStatus). This covers calls, streams and tools,
    /// but not an error inside a successful result.
    ///
    /// With `true`, the client gets status 500 and a reference id, under which the gateway logs the
    /// error. The OpenAPI document still describes the error's type. With `false`, the client gets
    /// the whole error with status 422. That is also the default, but then the first such error of
    /// each method or tool logs a warning.
    ///
    /// ```
    /// # fn example(gateway: nebula_gateway::Gateway) -> axum::Router {
    /// gateway.expose("Users", ["find"]).redact_errors(true).router()
    /// # }
    /// ```
    pub fn redact_errors(mut self, enabled: bool) -> Self {
        self.redacts_errors = Some(enabled);
        self
    }

    /// Sets the maximum size of a request body, in bytes. Defaults to 1 MiB.
    ///
    /// A larger body is rejected as soon as it is known to exceed the limit. For gzip, the limit
    /// applies both before and after decompression.
    pub fn max_body(mut self, bytes: usize) -> Self {
        self.max_body = bytes;
        self
    }

    /// Sets whether responses of 1 KiB or more are compressed with gzip if the client accepts it.
    /// Enabled by default.
    ///
    /// Disable compression if a layer around the router reads the responses, or if a proxy
    /// compresses them. Streams and events are never compressed, and gzip requests are accepted
    /// either way.
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// let app = nebula_gateway::Gateway::new(node).expose("Users", ["find"]).compression(false).router();
    /// # }
    /// ```
    pub fn compression(mut self, enabled: bool) -> Self {
        self.compression = enabled;
        self
    }

    /// Sets whether each request has a trace, whose id is returned in the header `nebula-trace-id`.
    /// The default is `true`.
    ///
    /// A request continues the trace in its `traceparent` header, or else starts one. With the
    /// header `nebula-trace: record`, it starts a [recorded](nebula::call::TraceContext::recorded) trace.
    /// A `traceparent` from the [`caller`](Self::caller) hook or in an MCP message applies to the
    /// call, but does not change the returned id.
    ///
    /// With `false`, the gateway only continues the traces of its clients, and returns no id.
    ///
    /// ```
    /// # fn example(node: &nebula::Node) -> axum::Router {
    /// nebula_gateway::Gateway::new(node).expose("Users", ["find"]).trace_ids(false).router()
    /// # }
    /// ```
    pub fn trace_ids(mut self, enabled: bool) -> Self {
        self.trace_ids = enabled;
        self
    }

    /// Allows cross-origin requests (CORS) from these origins, such as `https://shop.example`.
    ///
    /// Their pages may send requests, including with cookies, and read the responses. By default,
    /// browsers allow this only for same-origin pages.
    pub fn origins(mut self, origins: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.origins.extend(origins.into_iter().map(|origin| normalize_origin(origin.as_ref())));
        self
    }

    /// Sets the title of the OpenAPI document and the name of the MCP server. Defaults to the node
    /// name.
    pub fn title(mut self, title: impl Into<String>) -> Self {
        self.settings.title = title.into();
        self
    }

    /// Sets the version of the API, in the OpenAPI document and as the version of the MCP server.
    /// Defaults to the version of nebula.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.settings.version = version.into();
        self
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway")
            .field("methods", &self.methods)
            .field("events", &self.events)
            .field("tools", &self.tools.keys())
            .finish_non_exhaustive()
    }
}
