//! Locks and singletons of a cluster, in virtual time except for `restart_from_disk`.

mod barrier;
mod changes;
mod copies;
mod failover;
mod fixture;
mod groups;
mod jobs;
mod keyed;
mod keyed_drain;
mod keyed_timers;
mod locks;
mod overlapping_restart;
mod repairs;
mod restart_from_disk;
mod shutdown;
mod singleton;
mod standalone;
mod standby;
mod unready_singleton;
