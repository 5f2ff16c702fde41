//! What is new in `nebula_jobs`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula_jobs::online_migration_sql as _0;
}


#[test]
fn nebula_jobs_jobsbuilder_struct() {
    let _ = <nebula_jobs::JobsBuilder>::actor_scheduling;
}
