//! Keyed services: one actor per key, which lives on one node and handles one call at a time.
//!
//! Actors are in memory, so unsaved state is lost when their node crashes. See [Keyed
//! services](crate::guide::actors) for the guarantees and their limits. The API calls an actor an
//! "object".
//!
//! ```
//! use nebula::Service;
//! use nebula::prelude::*;
//!
//! #[service(global, keyed)]
//! trait Visits {
//!     #[api]
//!     async fn count(&mut self) -> u64;
//! }
//!
//! struct Page(u64);
//! impl Visits for Page {
//!     async fn count(&mut self) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let pages = Service::keyed(|_path: String| async { nebula::Result::<_>::Ok(Page(0)) });
//! let node = Node::builder("web").realm("doc-keyed").serve(pages).start().await?;
//! let visits = VisitsClient::new(&node);
//! assert_eq!(visits.key("/home").count().await?, 1);
//! assert_eq!(visits.key("/home").count().await?, 2);
//! assert_eq!(visits.key("/help").count().await?, 1);
//! # node.shutdown().await
//! # }
//! ```
//!
//! `visits.key("/home")` is itself a client, of type `VisitsClient<WithKey>`, which you can store.
//! It sends the key in the header [`KEY_HEADER`](crate::call::KEY_HEADER), which a call by name
//! must set itself.
//!
//! # Placement
//!
//! A key moves only when its node leaves, or when a new node takes its share of about 1/n of the
//! keys. A few hot keys therefore make the load uneven. Do not restrict calls with a selector or a
//! version, because only the owner can run them.
//!
//! The providers hold a [lease](crate::guide::leases), whose view gives each key one owner. A new
//! owner activates a key once the former one has deactivated it, or its lease has expired.
//!
//! A node that loses its lease drops all its actors without `on_leave`, and stops their running
//! methods at the next await.
//!
//! # Ordering
//!
//! Calls and casts from one task to one key run in the order in which they were first polled, on a
//! multi-threaded runtime too. Priorities do not reorder a mailbox.
//!
//! | the order is not guaranteed | because |
//! |---|---|
//! | if a plugin's `around` awaits before `next` | a call enters the mailbox only in `next` |
//! | while the actor moves, or its node fails | each call fails over separately |
//! | while nodes with different types negotiate an encoding | a resent call can be overtaken |
//!
//! To keep the order, a call that must open a connection or its own QUIC stream holds back its
//! node's later calls to that actor until it has finished. So does a call of a node that is still
//! joining, a retry of a call that had to wait, and a call through a hub that its leaf has left. A
//! large or streaming call also takes one more round trip. Through a bridge or a hub, a streaming
//! call first waits for the earlier calls to finish.
//!
//! # Cancellation
//!
//! A call that is cancelled in the mailbox never runs. A running method outlives its caller, and so
//! do its own calls, even if it is `idempotent`. A panic or a deadline drops the actor only if the
//! method takes `&mut self`. What it has saved is not rolled back.
//!
//! # Cycles
//!
//! A call from a loader, a timer or `on_leave` to its own key is denied with `call_cycle`, like one
//! from a method. Bridges deny a cycle through another cluster. A cycle through a spawned task is
//! not detected, and fails at its deadline.
//!
//! Casts and background jobs form no cycle. A cast is not bound by its sender's
//! deadline, so a chain of casts can continue indefinitely.
//!
//! # Plugins
//!
//! Plugins see a call before it enters the mailbox, so the time in `around` includes the wait for
//! the actor. Loaders, timers and `on_leave` bypass plugins.
//!
//! - `Cache` keeps each actor's replies separately. A write does not invalidate them.
//! - `Timeout` measures from the start of the method, but includes the wait for a streaming method.
//!   It interrupts a method as a deadline does.
//! - `ConcurrencyLimit` counts the calls in mailboxes, so a hot key can exhaust it. Prefer
//!   `max_concurrent`.
//! - Restarting a plugin keeps the actors. The plugin `keyed`, which hosts them, cannot be removed
//!   or replaced.
//!
//! # Drain and shutdown
//!
//! When a service drains, running methods finish, and the calls in its mailboxes fail over. The
//! drain succeeds once all actors are deactivated. A stopping service keeps its keys while their
//! methods run, and aborts them after 50 s.
//!
//! A node that shuts down drains its keyed services first, so `on_leave` can still call its other
//! services and publish events. That counts towards the grace period, but leaves the other services
//! at least 2 s. Actors that remain 5 s after the grace period are dropped without `on_leave`, and
//! `shutdown` returns an error. If no other node serves a keyed service, its drain waits for the
//! node's calls in flight, which may need its actors, for up to half of the grace period.
//!
//! A service that is merely not ready keeps its actors, except those whose keys are
//! called on another node meanwhile. Their timers wait until it is ready.

pub use crate::actors::*;
