//! What is new in `nebula_jobs`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula_jobs::AddOutcome as _0;
}

fn is_clone<T: Clone>() {}
fn is_copy<T: Copy>() {}
fn is_debug<T: std::fmt::Debug>() {}
fn is_eq<T: Eq>() {}
fn is_partialeq<T: PartialEq>() {}
fn is_send<T: Send>() {}
fn is_sync<T: Sync>() {}
fn is_unpin<T: Unpin>() {}

#[test]
fn nebula_jobs_admin_logentry_struct() {
    let _ = <nebula_jobs::admin::LogEntry>::is_denied_by_policy;
}

#[test]
fn nebula_jobs_addjob_struct() {
    let _ = <nebula_jobs::AddJob<'static>>::outcome;
}

#[test]
fn nebula_jobs_addjobs_struct() {
    let _ = <nebula_jobs::AddJobs<'static>>::outcomes;
}

#[test]
fn nebula_jobs_jobsbuilder_struct() {
    let _ = <nebula_jobs::JobsBuilder>::migrate;
}

#[test]
fn nebula_jobs_addoutcome_enum() {
    is_clone::<nebula_jobs::AddOutcome>();
    is_copy::<nebula_jobs::AddOutcome>();
    is_debug::<nebula_jobs::AddOutcome>();
    is_eq::<nebula_jobs::AddOutcome>();
    is_partialeq::<nebula_jobs::AddOutcome>();
    is_send::<nebula_jobs::AddOutcome>();
    is_sync::<nebula_jobs::AddOutcome>();
    is_unpin::<nebula_jobs::AddOutcome>();
    let _ = |it: nebula_jobs::AddOutcome| match it {
        nebula_jobs::AddOutcome::Added(_) => {}
        nebula_jobs::AddOutcome::Duplicate(_) => {}
        nebula_jobs::AddOutcome::DuplicateOfFailed(_) => {}
        _ => {}
    };
}
