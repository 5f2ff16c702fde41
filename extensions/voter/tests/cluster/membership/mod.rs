//! The Raft group forms, changes and recovers.

mod changes;
mod copies;
mod groups;
mod repairs;
mod restart_from_disk;
mod standalone;
