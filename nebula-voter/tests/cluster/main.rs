//! Locks and singletons of a cluster, in virtual time except for `restart_from_disk`.

mod changes;
mod fixture;
mod jobs;
mod keyed;
mod locks;
mod repairs;
mod restart_from_disk;
mod singleton;
mod standalone;
mod standby;
