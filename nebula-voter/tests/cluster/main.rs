//! Locks and singletons of a cluster in virtual time.

mod changes;
mod jobs;
mod keyed;
mod locks;
mod repairs;
mod singleton;
mod standby;
mod voters;
