//! What is new in `nebula_voter`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
}


#[test]
fn nebula_voter_voterstate_enum() {
    let _ = |it: nebula_voter::VoterState| match it {
        nebula_voter::VoterState::Leads => {}
        nebula_voter::VoterState::Follows => {}
        nebula_voter::VoterState::NoLeader => {}
        nebula_voter::VoterState::Votes => {}
        nebula_voter::VoterState::Missing => {}
        nebula_voter::VoterState::Silent => {}
        nebula_voter::VoterState::Stopped => {}
        nebula_voter::VoterState::LostDirectory => {}
        nebula_voter::VoterState::NoVote => {}
        nebula_voter::VoterState::Duplicate => {}
        _ => {}
    };
}

#[test]
fn nebula_voter_voterstatus_struct() {
    let _ = |it: nebula_voter::VoterStatus| { let _ = &it.is_joining; };
    let _ = |it: nebula_voter::VoterStatus| { let _ = &it.is_leaving; };
}
