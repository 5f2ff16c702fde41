//! The macros of nebula: `#[service]`, `#[api]`, `#[event]`, `#[plugin]`, `sel!`, `topology!`,
//! `on_nodes!`, `roles!` and the derive `IntoStatus`. Use them through `nebula`, which re-exports
//! them; the generated code only refers to `::nebula`.
//!
//! Limits: 8 arguments per method, 256 methods per `global` trait, 4 KiB per selector, 1 MiB per
//! topology.
//!
//! Expansion is deterministic. `topology!` reads the file that it names, and `on_nodes!` and
//! `roles!` read the crate's `Cargo.toml`; the other macros read no files. The macros read only
//! environment variables that Cargo sets for the crate.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

// An annotated trait is processed in four steps: its options are parsed (`options`), the trait is
// converted into plain data (`read`, `signature`, `model`), every rule is checked and all errors are collected
// (`check`), and the code is generated (`expand`). An error never removes the trait: valid parts
// are still expanded, so that the user sees no follow-up errors (`recover`).

mod attributes;
mod event;
mod guide;
mod options;
mod placement;
mod plugin;
mod recover;
mod service;
mod signature;
mod status;
mod syntax;

use proc_macro::TokenStream;

/// Turns a trait into a service contract, which any node can serve or call.
///
/// ```text
/// /// Finds and stores users.
/// #[service(global)]
/// pub trait Users {
///     #[api(idempotent)]
///     async fn find(&self, id: u64) -> Option<User>;
///     #[api(timeout = "2s")]
///     async fn put(&self, user: User) -> Result<(), PutError>;
/// }
/// ```
///
/// The trait stays an ordinary trait, implemented with plain `async fn`. The macro also generates
/// `UsersClient`, which has one method for each `#[api]` method. It adds the supertraits `Send`,
/// `Sync` and `'static`, and requires futures to be `Send`. With `#[async_trait]`, the trait can be a
/// trait object.
///
/// # Options
///
/// - `global`: advertises the service to the cluster. Otherwise the service is reachable only in
///   its own process.
/// - `singleton`: the service runs on one node of the cluster at a time, which requires Raft
///   voters. Its calls default to `timeout = "15s"` and `wait_for_provider`, unless you override
///   them.
/// - `leaves`: like `global`, but devices serve it through their hubs, and members cannot. See the
///   page "Fleets" of the manual.
/// - `keyed`: the service has one actor per key, whose methods may take `&mut self`. Adds `key(..)`
///   to the client and `on_leave` to the trait. Serve it with `Service::keyed`.
/// - `name = "users"`: the wire name; defaults to the trait's name.
/// - `version = "1.2.0"`: the version of the contract. Tools show it, and a client can require a
///   range of versions.
/// - `on = "&db !@backup"`: the default selector for calls.
/// - `policy = "round_robin"`: the default load-balancing policy, which chooses the first node that
///   a unicast call tries; one of `local_first`, `round_robin`, `random`, `least_loaded`,
///   `closest`.
/// - `timeout = "2s"`: the default call timeout, for methods that do not set their own.
/// - `max_concurrent = 64`: the maximum number of concurrent calls per node, across all methods. A
///   method's own limit applies in addition.
/// - `queue = 256`: the maximum number of queued calls per node; with 0, excess calls are rejected
///   immediately. A call that is unlikely to meet its deadline after queueing is also rejected.
///   Without `max_concurrent`, each method has a queue of this size.
/// - `stragglers = "cancel" | "finish"`: whether to cancel the outstanding calls of a multicast
///   once its result is decided, or let them finish. Applies to methods that do not set their own.
/// - `wait_for_provider`, `no_wait`: while no node is known to serve the method, calls wait until
///   their deadline, or do not wait at all. By default they wait as long as a provider is likely to
///   appear.
/// - `max_extensions = 3`: how many times a handler may extend its call's deadline, for methods
///   that do not set their own; 0 disables extensions, and the maximum is 1000.
/// - `transparent`: the client also implements the trait. Every `#[api]` method must then return a
///   `Result` whose error implements `From<CallError>`, as `anyhow::Error` and `io::Error` do.
/// - `client = RemoteUsers`: the name of the client type, instead of `UsersClient`.
/// - `types = "Key = u64, Error = String"`: the concrete types for the trait's type parameters, and
///   for the associated types that its `#[api]` methods use, including those of supertraits. For
///   an alias that takes `Self`, write `KeyOf<Self> = u64`.
/// - `crate = "path"`: the path to nebula if it was renamed, instead of `::nebula`.
///
/// # Errors
///
/// Violations are compile errors at the offending token, and all errors in a trait are reported
/// together. The trait must have at least one `#[api]` method, no lifetime or const parameters, and
/// no type parameters that `types` leaves unspecified. A `global` service with more than 256
/// methods gets a warning, because no node can serve it.
///
/// An error that several methods share is reported only at the first, so fixing it can reveal
/// another in those methods.
#[proc_macro_attribute]
pub fn service(args: TokenStream, item: TokenStream) -> TokenStream {
    service::expand::service(args.into(), item.into()).into()
}

/// Marks a method of a `#[service]` trait as callable through the client.
///
/// Methods without `#[api]` are private to the implementation.
///
/// # Options
///
/// - `idempotent`: the method is safe to run twice, so calls may be retried or hedged on another
///   node. Its handler is dropped if the caller leaves. Any other handler that has started keeps
///   running until its deadline, and so do its nested calls, unless the method has a stream.
/// - `timeout = "2s"`: the default call timeout, such as `500ms` or `1h 30m`; greater than zero and at
///   most 24 hours.
/// - `idle = "30s"`: the idle timeout of a method that takes or returns a stream. A stream that
///   makes no progress for this long fails with `CallError::Deadline`. `timeout` does not apply
///   while a stream is running.
/// - `max_concurrent = 64`: the maximum number of concurrent calls of this method per node.
/// - `queue = 256`: the maximum number of queued calls per node; with 0, excess calls are rejected
///   immediately. A call that is unlikely to meet its deadline after queueing is also rejected.
/// - `on = "&db"`: the default selector for calls.
/// - `policy = "round_robin"`: the load-balancing policy for unicast calls, as for `#[service]`.
/// - `stragglers = "cancel" | "finish"`: whether to cancel the outstanding calls of a multicast
///   once its result is decided, or let them finish. By default they finish, except in a `first`
///   call of an idempotent method.
/// - `wait_for_provider`, `no_wait`: whether calls wait while no node is known to serve the method,
///   as for `#[service]`.
/// - `max_extensions = 3`: how many times a handler may extend its call's deadline
///   (`cx.extend(..)`); 0 disables extensions, the maximum is 1000, and the default is 10.
/// - `spawn`: runs each call in its own task, for blocking or CPU-bound handlers. On a
///   multi-threaded runtime, other calls continue in parallel.
/// - `run_to_completion`: the handler keeps running if its caller cancels the call or disconnects,
///   even though the method is `idempotent`. Not for methods with streams.
/// - `name = "store"`: the wire name; defaults to the method's name.
/// - `version = 2`: the version of the method's semantics. Peers with a different version reject
///   the call as `Incompatible`. Increase it when the meaning of the method changes; types may
///   evolve as described in the guide's page "Changing a contract".
///
/// # Errors
///
/// The method must be `async`, or return a future or a stream. It takes `&self`, then optionally
/// `cx: &Context`, then at most 8 named arguments, which may be borrowed but not `&mut`. It has no
/// type parameters. Outside a `#[service]` trait, `#[api]` is an error.
#[proc_macro_attribute]
pub fn api(_: TokenStream, item: TokenStream) -> TokenStream {
    recover::api_outside_service(item.into()).into()
}

/// Turns a struct or an enum into a pub/sub event, which is delivered to all nodes that subscribe
/// to its type.
///
/// ```text
/// /// Someone wrote into a room.
/// #[event(key = room, keep_last)]
/// #[derive(Clone, Debug, Serialize, Deserialize)]
/// pub struct Message {
///     pub room: String,
///     pub from: u64,
///     pub text: String,
/// }
/// ```
///
/// The type itself is unchanged. The macro implements `nebula::pubsub::Event` for it, and
/// `KeyedEvent` if it has a key.
///
/// # Options
///
/// - `key = room`: the field that is the event's key, on which subscribers can filter. For a tuple
///   struct, use the index, as in `key = 0`. By default events have no key.
/// - `keep_last`: a new subscriber first receives the last event for each key, or the last event if
///   the type is not keyed.
/// - `to_leaves`, `from_leaves`: leaves can subscribe to the events, or publish them.
/// - `own_keys`: a leaf receives and publishes only the events whose string key is its name, or
///   starts with its name and `/`.
/// - `idempotent`: the event may be delivered twice within a group, so that another worker can take
///   over when the first one fails.
/// - `name = "orders"`: the wire name; defaults to the type's name. At most 100 bytes, without `/`,
///   `@`, `:` or white space.
/// - `version = 2`: the version of the event's semantics, 1 by default. Increase it when the
///   meaning changes: subscribers with a different version do not receive the event.
/// - `crate = "path"`: the path to nebula if it was renamed, instead of `::nebula`.
///
/// # Errors
///
/// Violations are compile errors at the offending token, and all errors in a type are reported
/// together. The type must implement `Serialize` and `Deserialize`, and must not be generic,
/// because the type is the topic.
#[proc_macro_attribute]
pub fn event(args: TokenStream, item: TokenStream) -> TokenStream {
    event::expand(args.into(), item.into()).into()
}

/// Enables the hooks that a plugin's `impl` defines. Other hooks are not called and have no
/// overhead.
///
/// ```text
/// #[plugin]
/// impl Plugin for Watch {                       // const HOOKS: Hooks = Hooks::BEFORE;
///     fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
///         Ok(())
///     }
/// }
/// ```
///
/// The macro generates only `const HOOKS`. A hook under `#[cfg(..)]` is enabled under the same
/// condition. `#[plugin(crate = "path")]` sets the path to nebula if it was renamed.
///
/// # Errors
///
/// Compilation fails if the `impl` also defines `HOOKS`, if it contains a macro call (which could
/// hide hooks), or if the item is not an `impl Plugin for ..`.
#[proc_macro_attribute]
pub fn plugin(args: TokenStream, item: TokenStream) -> TokenStream {
    plugin::expand(args.into(), item.into()).into()
}

/// Creates a selector from its short form, checked at compile time: `sel!(&db !@backup)`.
///
/// The clauses are `&tag` and `@node`. `!` negates, adjacent clauses must all match, `|` means "or"
/// and has lower precedence, parentheses group, and `*` matches every node. Quote full node names,
/// and names that are not valid Rust tokens: `@"db-1@host"`.
///
/// If nebula was renamed, its path comes first: `sel!(crate = my::nebula; &db)`. For names that are
/// checked against a topology, see `topology!`.
///
/// # Errors
///
/// A syntax error is a compile error at the offending token.
#[proc_macro]
pub fn sel(input: TokenStream) -> TokenStream {
    placement::sel::expand(input.into()).into()
}

/// Loads a topology at compile time, and generates constants for its tags and nodes, and a `sel!`
/// that rejects unknown names.
///
/// ```text
/// nebula::topology!(pub mod cluster = "nebula.toml");     // or `topology!("nebula.toml")`
/// users.find(42).on(cluster::tags::DB & !cluster::nodes::DB_1).await?;
/// users.find(42).on(cluster::sel!(&db !@backup)).await?;
/// Node::builder("db-1").tag(cluster::tags::DB).topology(cluster::topology());
/// ```
///
/// The path is relative to the directory of the crate's `Cargo.toml`. The file has the format of
/// `Topology::from_toml`; when it changes, the crate is recompiled. The module contains:
///
/// - `tags`: a `Tag` constant for each tag, named in upper case, with `_` for characters that are
///   invalid in identifiers;
/// - `nodes`: a `NodeName` for each full name and for each short one, named likewise (`db-1@h1` is
///   `DB_1_H1`, and `DB_1` is every node called `db-1`);
/// - `topology()`: the nodes, for `NodeBuilder::topology`;
/// - `sel!`: like nebula's own, but a tag or node that is not in the file is an error, and so is a
///   selector that matches no node. It can only be used in this crate; other crates use their own
///   `topology!`.
///
/// Without `mod ..` the module is private and named `topology`. Attributes go before `mod`:
/// `topology!(#[cfg(test)] mod cluster = ..)`. If nebula was renamed, its absolute path comes
/// first: `topology!(crate = crate::my::nebula; mod cluster = ..)`.
///
/// # Errors
///
/// Compilation fails if the file is missing, if it is not a valid topology (the error includes the
/// line), or if two names map to the same constant.
#[proc_macro]
pub fn topology(input: TokenStream) -> TokenStream {
    placement::topology::expand(input.into()).into()
}

/// Implements the `sel!` that `topology!` generates. Not a public API.
#[doc(hidden)]
#[proc_macro]
pub fn sel_of(input: TokenStream) -> TokenStream {
    placement::topology::sel(input.into()).into()
}

/// Generates the module `nebula::guide` from the manual. Not a public API.
#[doc(hidden)]
#[proc_macro]
pub fn guide(_: TokenStream) -> TokenStream {
    guide::expand().into()
}

/// Conditional compilation by role: includes code only in builds for the given roles. Other builds
/// also omit anything that only this code uses.
///
/// A role is a Cargo feature of the crate: the tag `&db` is the feature `db`, the node `@web-1` the
/// feature `web-1`. `&db &eu` matches builds with both, `&db | &web` builds with either, and `!&db`
/// builds without `db`. Make all roles `default` features: then an ordinary build contains
/// everything and can run as any node, and `--no-default-features --features db` builds only one
/// role.
///
/// ```text
/// nebula::on_nodes!(&db {                      // around items, any number of them
///     mod store;
///     pub use store::Store;
/// });
///
/// fn main() {
///     nebula::on_nodes!(if &db { open(); });                             // a statement
///     let kind = nebula::on_nodes!(if &db { "db" } else { "other" });    // an expression
/// }
/// ```
///
/// - Without `if` the braces contain items, in a module or in an `impl`. With `if` they contain a
///   body, and the expansion is a block: its declarations are local, and without `else` its value
///   is `()`.
/// - `else if &web { .. }` and `else { .. }` may follow; a build contains the first branch that
///   matches.
/// - The condition applies to the build, not to the node at runtime: a build with all roles
///   contains no `else`. To choose the nodes of a call, use selectors.
/// - Invocations can be nested. Excluded code must be valid syntax, but is not compiled.
///
/// # Errors
///
/// Compilation fails for a name that is not a feature of the crate; for a full node name
/// (`@"db-1@h1"`), because a build is not specific to one machine; for missing braces; and for
/// anything but items without `if`.
#[proc_macro]
pub fn on_nodes(input: TokenStream) -> TokenStream {
    placement::on_nodes::expand(input.into()).into()
}

/// Declares the roles of this program, and records which of them this build contains:
/// `roles![db, web]`, for `NodeBuilder::roles`.
///
/// The value is a `Roles`, and can be used in a `const`. Each role is a Cargo feature, as with
/// `on_nodes!`; names that are not Rust identifiers are written in quotes. Name all roles, so that
/// a build can report which ones it lacks. If nebula was renamed, its path comes first:
/// `roles![crate = my::n; db]`.
///
/// # Errors
///
/// Compilation fails if the list is empty, or if a name is duplicated or is not a feature of the
/// crate.
#[proc_macro]
pub fn roles(input: TokenStream) -> TokenStream {
    placement::roles::expand(input.into()).into()
}

/// Derives `nebula::IntoStatus` for an error type, and a `From` conversion into `nebula::Status`,
/// so that `?` works in a function that returns a `Status`.
///
/// ```text
/// #[derive(Debug, thiserror::Error, IntoStatus)]
/// enum OrderError {
///     #[error("order {id} not found")]
///     #[status(code = 404, name = "not_found", public)]
///     NoOrder { #[status(data)] id: u64 },
///     #[error("sold out")]
///     #[status(code = 409, public)]                       // its code is `sold_out`
///     SoldOut,
///     #[error("the disk is full")]                        // internal: 500, and withheld
///     DiskFull,
///     #[error(transparent)]
///     #[status(transparent)]
///     Stock(#[from] CallError<StockError>),
/// }
/// ```
///
/// Works on enums and structs; the options for a variant also apply to a struct.
///
/// # Options
///
/// On a variant:
///
/// - `code = 404`: the HTTP status code, in 300..=599; 500 by default.
/// - `public`: external clients receive the status. Requires `code`. A status that is not public is
///   logged and withheld from external clients.
/// - `name = "not_found"`: the machine-readable code, of letters `a` to `z`, digits, `_`, `-` and
///   `.`; by default the name of the variant in snake case.
/// - `message = "No such order"`: a literal message, not a format string; by default the output of
///   `Display`.
/// - `failover`: a handler that returns the variant *declines* its call, which counts as not run and
///   goes to the next node. So return it only before any effect. If all nodes decline, the caller gets
///   `NoProvider` with their messages. An actor's error, and an item of a stream, decline nothing.
/// - `transparent`, without other options: forwards the status of the variant's only field.
///
/// On a field:
///
/// - `data`: adds the field's `Display` output to the status data, keyed by the field's name;
///   `data = "order"` sets another key.
///
/// On the type:
///
/// - `crate = "path"`: the path to nebula if it was renamed.
///
/// # Errors
///
/// Violations are compile errors at the offending token, and all errors in a type are reported
/// together.
#[proc_macro_derive(IntoStatus, attributes(status))]
pub fn into_status(item: TokenStream) -> TokenStream {
    status::derive(item.into()).into()
}
