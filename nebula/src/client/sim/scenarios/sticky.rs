//! Sticky routing while one server goes down and recovers.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::sim::call::{CallMode, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::figures::at_most;
use crate::client::sim::seeds;
use crate::client::sim::server::Health;
use crate::client::sim::world::{MS, SECOND, Time};

const KEYS: u64 = 60;
const SERVERS: usize = 5;
/// The server stays ejected for at most 2.2 seconds after the outage; then each caller must make
/// one call with one of that server's keys.
const RECOVERY_TIME: Time = 4 * SECOND;

/// For each key, the servers that responded to calls started in `[from, to)`.
fn owners(all: &Cluster, from: Time, to: Time) -> BTreeMap<u64, BTreeSet<usize>> {
    let mut owners: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
    for call in all.begun(from, to) {
        owners.entry(call.key).or_default().extend(call.outcome.and_then(|outcome| outcome.by));
    }
    owners
}

#[test]
fn sticky_key_moves_only_while_its_server_is_down() {
    let moved = seeds::each(
        "scenarios::sticky::sticky_key_moves_only_while_its_server_is_down",
        50,
        |seed| {
            let plan = Plan {
                servers: SERVERS,
                callers: 3,
                call_interval: 15 * MS,
                body: 2 * MS,
                concurrency: 8,
                ..Plan::baseline(CallMode::Keys(KEYS))
            };
            let mut all = Cluster::new(seed, plan);
            let gone = (seed % SERVERS as u64) as usize;
            all.run(SECOND)?;
            all.set_health(gone, Health::Down)?;
            all.run(SECOND)?;
            all.set_health(gone, Health::Fine)?;
            all.run(RECOVERY_TIME + SECOND)?;
            all.finish()?;
            let before = owners(&all, 0, SECOND - 50 * MS);
            let during = owners(&all, SECOND, 2 * SECOND);
            let after = owners(&all, 2 * SECOND + RECOVERY_TIME, Time::MAX);
            let only =
                |owners: &BTreeSet<usize>| owners.first().copied().filter(|_| owners.len() == 1);
            let mut moved = 0;
            for (key, was) in &before {
                let Some(was) = only(was) else {
                    return Err(format!("key {key} has owners {was:?}"));
                };
                moved += usize::from(was == gone);
                let stays = |now: &BTreeSet<usize>| match only(now) {
                    Some(now) if was == gone => now != gone,
                    now => now == Some(was),
                };
                if during.get(key).is_some_and(|now| !stays(now)) {
                    return Err(format!(
                        "key {key} of server {was} is on {during:?} while {gone} is down"
                    ));
                }
                if after.get(key).is_some_and(|now| only(now) != Some(was)) {
                    return Err(format!(
                        "key {key} of server {was} is on {after:?} after {gone} recovered"
                    ));
                }
            }
            if moved > at_most(before.len(), 1.0 / SERVERS as f64) {
                return Err(format!("{moved} of {} keys have moved", before.len()));
            }
            match all.succeeded(0, Time::MAX) {
                (ok, calls) if ok == calls => Ok((moved, before.len())),
                (ok, calls) => Err(format!("{ok} of {calls} calls succeeded")),
            }
        },
    );
    let (moved, keys) = moved.iter().fold((0, 0), |(a, b), (c, d)| (a + c, b + d));
    println!("{moved} of {keys} keys moved when one of {SERVERS} servers went down");
}
