//! Locks and singletons of a cluster, in virtual time except for `restart_from_disk`.

mod actors;
mod barrier;
mod failover;
mod fixture;
mod jobs;
mod locks;
mod membership;
mod overlapping_restart;
mod shutdown;
mod singleton;
mod standby;
mod unready_singleton;
