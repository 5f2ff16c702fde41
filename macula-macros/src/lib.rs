//! The macros of nebula: `#[service]`, `#[api]`, `#[event]`, `#[plugin]`, `sel!`, `topology!`,
//! `on_nodes!`, `roles!` and the derive `IntoStatus`. Use them through `nebula`, which re-exports
//! them; the generated code only refers to `::nebula`.
//!
//! Limits: 8 arguments per method, 256 methods per `global` trait, 4 KiB per selector, 1 MiB per
//! topology. The same input always gives the same output. `topology!` reads the file that it names,
//! `on_nodes!` and `roles!` the `Cargo.toml` of the crate; the other macros read no files. The only
//! environment variables that are read are those that Cargo sets for the crate.

// An annotated trait is processed in four steps: its options are parsed (`options`), the trait is
// converted into plain data (`read`, `signature`, `model`), every rule is checked and all errors are collected
// (`check`), and the code is generated (`expand`). An error never removes the trait: valid parts
// are still expanded, so that the user only sees errors that need a change (`recover`).

mod attributes;
mod cargo_features;
mod check;
mod event;
mod expand;
mod guide;
mod keyed;
mod model;
mod on_nodes;
mod options;
mod plugin;
mod read;
mod recover;
mod roles;
mod selector;
mod signature;
mod status;
mod syntax;
mod topology;

use proc_macro::TokenStream;

/// Turns a trait into a contract, which any node can serve and any node can call.
///
/// ```text
/// /// Finds and keeps users.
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
/// - `global`: the service is advertised to the cluster; without it, it is reachable in its own
///   process only.
/// - `singleton`: the service runs on one node of the cluster at a time, which needs voters. Its
///   calls have the options `timeout = "15s"` and `wait_for_provider`, unless you write others.
/// - `keyed`: the service has one object for each key, whose methods may take `&mut self`. Its client
///   gets the method `key(..)`, and the trait a method `on_leave`. Serve it with `Service::keyed`.
/// - `name = "users"`: its name on the wire, instead of the trait's.
/// - `version = "1.2.0"`: the version of the contract. Tools show it, and a client can require a
///   range of versions.
/// - `on = "&db !@backup"`: the default selector of its calls.
/// - `policy = "round_robin"`: the default policy that chooses the first node of calls to one node;
///   one of `local_first`, `round_robin`, `random`, `least_loaded`, `closest`.
/// - `timeout = "2s"`: the default timeout of its calls, where a method sets none.
/// - `max_concurrent = 64`: how many calls of all its methods run at once on a node. The limit of a
///   method applies in addition.
/// - `queue = 256`: how many of its calls are queued on a node; 0 refuses at once. A call that is
///   unlikely to finish in time after waiting is refused, too.
/// - `stragglers = "cancel" | "finish"`: whether calls that are still running after a decision are
///   cancelled, for methods that do not set this themselves.
/// - `wait_for_provider`, `no_wait`: while no node is known to serve the method, its calls wait
///   until their deadline, or not at all; by default they wait as long as a provider is likely to
///   appear.
/// - `max_extensions = 3`: how often a handler may extend its call, for methods that do not set
///   this themselves; 0 is never, at most 1000.
/// - `transparent`: the client implements the trait too. Every `#[api]` method then returns a
///   `Result` whose error has `From<CallError>`, as `anyhow::Error` and `io::Error` do.
/// - `client = RemoteUsers`: the name of the client, instead of `UsersClient`.
/// - `types = "Key = u64, Error = String"`: the concrete types for the trait's type parameters, and
///   for the associated types that its `#[api]` methods use.
/// - `crate = "path"`: the path of nebula if it was renamed, instead of `::nebula`.
///
/// # Errors
///
/// A broken rule is a compile error under the token to change; all of a trait's errors are
/// reported together. The rules: no lifetime or const parameters, no open type parameters, and at
/// least one `#[api]` method. A `global` service with more than 256 methods gets a warning, because no node can serve it.
#[proc_macro_attribute]
pub fn service(args: TokenStream, item: TokenStream) -> TokenStream {
    expand::service(args.into(), item.into()).into()
}

/// Marks a method of a `#[service]` trait that can be called through its client.
///
/// Methods without it are private to the implementation.
///
/// # Options
///
/// - `idempotent`: running it twice does no harm, so it may be retried or hedged elsewhere.
/// - `timeout = "2s"`: the default timeout of its calls, in `ms`, `s`, `m` or `h`; more than zero,
///   at most 24 hours.
/// - `idle = "30s"`: for a method that takes or returns a stream, the time after which a stream on
///   which nothing moves ends with `CallError::Deadline`. The timeout does not apply while a stream
///   runs.
/// - `max_concurrent = 64`: how many of its calls run at once on a node.
/// - `queue = 256`: how many of its calls are queued on a node; 0 refuses at once. A call that is
///   unlikely to finish in time after waiting is refused, too.
/// - `on = "&db"`: the default selector of its calls.
/// - `policy = "round_robin"`: the policy of its calls to one node, as for `#[service]`.
/// - `stragglers = "cancel" | "finish"`: whether calls that are still running after a decision are
///   cancelled; by default those of an idempotent method are cancelled and all others finish.
/// - `wait_for_provider`, `no_wait`: whether its calls wait while no node is known to serve it, as
///   for `#[service]`.
/// - `max_extensions = 3`: how often a handler may extend its call (`cx.extend(..)`); 0 is never,
///   at most 1000, and the default is 10.
/// - `spawn`: runs each call in its own task, for handlers that block their thread or compute for
///   long; on a runtime with several threads, other calls continue in parallel.
/// - `name = "store"`: its name on the wire, instead of the method's.
/// - `version = 2`: the version of its behaviour. Peers with another version refuse the call as
///   `Incompatible`. Increase it when the meaning of the method changes; types may change as the
///   page "Changing a contract" of the guide describes.
///
/// # Errors
///
/// The method must be `async`, or return a future or a stream. It takes `&self`, then optionally
/// `cx: &Context`, then at most 8 named arguments, which may be borrowed but not `&mut`. It has no
/// type parameters. Outside a `#[service]` trait, `#[api]` is an error.
#[proc_macro_attribute]
pub fn api(_: TokenStream, item: TokenStream) -> TokenStream {
    recover::api_alone(item.into()).into()
}

/// Turns a struct or an enum into an event: a value that is published to all nodes that subscribe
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
/// The type stays as it is. The macro implements `nebula::pubsub::Event` for it, and `KeyedEvent`
/// if it has a key.
///
/// # Options
///
/// - `key = room`: the field that is the key of the event, by which subscribers can choose; for a
///   tuple struct its number, `key = 0`. Without it, the events have no key.
/// - `keep_last`: a new subscriber is first given the last event of each key, or the last event if
///   there is no key.
/// - `idempotent`: a worker of a group may be given the event twice, so that another worker can
///   take over when the first one fails.
/// - `name = "orders"`: its name on the wire, instead of the type's; at most 100 bytes, without
///   `/`, `@`, `:` and white space.
/// - `version = 2`: the version of its meaning, 1 by default. Increase it when the meaning changes:
///   subscribers of another version do not receive the event.
/// - `crate = "path"`: the path of nebula if it was renamed, instead of `::nebula`.
///
/// # Errors
///
/// A broken rule is a compile error under the token to change; all of a type's errors are reported
/// together. The type must implement `Serialize` and `Deserialize`, and has no generic parameters,
/// since the type is the topic.
#[proc_macro_attribute]
pub fn event(args: TokenStream, item: TokenStream) -> TokenStream {
    event::expand(args.into(), item.into()).into()
}

/// Sets the hooks of a plugin to those that its `impl` defines. Other hooks are not called and cost
/// nothing.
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
/// It generates `const HOOKS` and nothing else. A hook under `#[cfg(..)]` is included under the
/// same condition. `#[plugin(crate = "path")]` sets the path of nebula if it was renamed.
///
/// # Errors
///
/// `HOOKS` is defined as well; a macro in the `impl`, whose hooks cannot be seen; anything but an
/// `impl Plugin for ..`.
#[proc_macro_attribute]
pub fn plugin(args: TokenStream, item: TokenStream) -> TokenStream {
    plugin::expand(args.into(), item.into()).into()
}

/// A selector in the short form, checked when it is compiled: `sel!(&db !@backup)`.
///
/// `&tag` and `@node` are the clauses, `!` excludes, clauses side by side must all hold, `|` is
/// or and binds weaker, parentheses group, and `*` is every node. Names that Rust cannot read,
/// and full node names, are written in quotes: `@"db-1@host"`.
///
/// If nebula was renamed, its path comes first: `sel!(crate = my::nebula; &db)`. For names that are
/// checked against a topology, see `topology!`.
///
/// # Errors
///
/// A token out of place is a compile error under that token.
#[proc_macro]
pub fn sel(input: TokenStream) -> TokenStream {
    expand::sel(input.into()).into()
}

/// A topology that is checked at compile time: constants for its tags and nodes, and a `sel!` that
/// refuses unknown names.
///
/// ```text
/// nebula::topology!(pub mod cluster = "nebula.toml");     // or `topology!("nebula.toml")`
/// users.find(42).on(cluster::tags::DB & !cluster::nodes::DB_1).await?;
/// users.find(42).on(cluster::sel!(&db !@backup)).await?;
/// Node::builder("db-1").tag(cluster::tags::DB).topology(cluster::topology());
/// ```
///
/// The path is relative to the folder of the crate's `Cargo.toml`. The file has the format of
/// `Topology::from_toml`; when it changes, the crate is recompiled. The module contains:
///
/// - `tags`: a `Tag` for each tag, with its name in upper case, and `_` for characters that
///   identifiers cannot have;
/// - `nodes`: a `NodeName` for each full name and for each short one, named likewise (`db-1@h1` is
///   `DB_1_H1`, and `DB_1` is every node called `db-1`);
/// - `topology()`: the nodes, for `NodeBuilder::topology`;
/// - `sel!`: like the crate's own, but a tag or a node that the file does not have is an error, and
///   so is a selector that matches no node. It can only be used in this crate; other crates use
///   their own `topology!`.
///
/// Without `mod ..` the module is private and called `topology`. Attributes go before it:
/// `topology!(#[cfg(test)] mod cluster = ..)`. If nebula was renamed, its path comes first, from
/// the root: `topology!(crate = crate::my::nebula; mod cluster = ..)`.
///
/// # Errors
///
/// The file is missing or is not a valid topology, with the line, or two names would be the same
/// constant.
#[proc_macro]
pub fn topology(input: TokenStream) -> TokenStream {
    topology::expand(input.into()).into()
}

/// The expansion of the `sel!` of a `topology!`. Not for other code.
#[doc(hidden)]
#[proc_macro]
pub fn sel_of(input: TokenStream) -> TokenStream {
    topology::sel(input.into()).into()
}

/// The manual as the module `nebula::guide`. Not for other code.
#[doc(hidden)]
#[proc_macro]
pub fn guide(_: TokenStream) -> TokenStream {
    guide::expand().into()
}

/// Includes code only in builds for some roles, together with everything that only it uses.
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
/// - The condition is about the build, not about the node that runs: a build with all roles
///   contains no `else`. To choose the nodes of a call, use selectors.
/// - It can be nested. Excluded code must be valid syntax, but is not compiled.
///
/// # Errors
///
/// A name that is not a feature of the crate; a full name (`@"db-1@h1"`), since a build is not for
/// a single machine; missing braces; anything but items without `if`.
#[proc_macro]
pub fn on_nodes(input: TokenStream) -> TokenStream {
    on_nodes::expand(input.into()).into()
}

/// The roles of this program, and which of them this build contains: `roles![db, web]`, for
/// `NodeBuilder::roles`.
///
/// The value is a `Roles`, and can be used in a `const`. Each role is a Cargo feature, as with
/// `on_nodes!`; names that are not Rust identifiers are written in quotes. Name all roles, so that
/// a build can report which ones it lacks. If nebula was renamed, its path comes first:
/// `roles![crate = my::n; db]`.
///
/// # Errors
///
/// A name that is not a feature of the crate, or is repeated; no names.
#[proc_macro]
pub fn roles(input: TokenStream) -> TokenStream {
    roles::expand(input.into()).into()
}

/// Derives a status for an error: `nebula::IntoStatus`, and `From` into `nebula::Status`, so that
/// `?` works in a function that returns one.
///
/// ```text
/// #[derive(Debug, thiserror::Error, IntoStatus)]
/// enum OrderError {
///     #[error("there is no order {id}")]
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
/// It can be derived for enums and structs; the options of a variant also apply to a struct.
///
/// # Options
///
/// On a variant:
///
/// - `code = 404`: the HTTP status code, in 300..=599; 500 by default.
/// - `public`: external clients receive the status. It needs a `code`. A status that is not public
///   is withheld from them, and logged.
/// - `name = "not_found"`: the machine-readable code, of letters `a` to `z`, digits, `_`, `-` and
///   `.`; by default the name of the variant in snake case.
/// - `message = "No such order"`: the message, without formatting; by default the output of
///   `Display`.
/// - `transparent`, without other options: the status of its only field.
///
/// On a field:
///
/// - `data`: adds its `Display` output to the data of the status, under the name of the field;
///   `data = "order"` uses another name.
///
/// On the type:
///
/// - `crate = "path"`: the path of nebula if it was renamed.
///
/// # Errors
///
/// A broken rule is a compile error under the token to change; all of a type's errors are reported
/// together.
#[proc_macro_derive(IntoStatus, attributes(status))]
pub fn into_status(item: TokenStream) -> TokenStream {
    status::derive(item.into()).into()
}
