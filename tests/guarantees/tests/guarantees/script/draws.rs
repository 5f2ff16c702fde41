//! Scripts that a seed draws: one cell, with up to three options.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::parse;
use crate::cells::{self, Cell};
use crate::conditions::scripted::SCRIPTED_CONDITIONS;
use crate::options;
use crate::scenario::Scenario;

const MAX_OPTIONS: usize = 3;
/// The operations, paths and conditions that need no particular partner.
const POOL: &str = "unary,long_unary,idempotent,long_idempotent,hedged,declined,cast,busy_casts,\
    stream,upload,all,first,quorum,among,annotated,keyed,event,group,idempotent_group\
    /remote,nested,undeclared,bridged_twice,from_leaf,to_leaf\
    /calm,*_stall_0.7s,*_stall_2s,*_stall_8s,database_stall_4s,provider_crash,zone_crash,\
    provider_hangs,stop_one,drain_one,restart_each,hop_restart_each";

/// Each option is equally likely to be drawn first, however few cells it applies to.
pub(crate) fn draw(seed: u64) -> Scenario {
    let rng = &mut StdRng::seed_from_u64(seed);
    let first = *Vec::from_iter(options::all()).choose(rng).unwrap();
    let candidates = Vec::from_iter(pool().filter(|cell| first.applies(*cell)));
    let cell = *candidates.choose(rng).unwrap();

    let mut drawn = vec![first];
    options::draw(&mut drawn, MAX_OPTIONS, &[cell], rng);
    // The twin omits the last option.
    drawn.sort_by_key(|option| option.gives_more);
    let names = Vec::from_iter(drawn.iter().map(|option| option.name)).join("+");
    let script = parse(&format!("{cell}/{names}"), seed).remove(0);

    // Chance decides whether one of a few requests meets a hanging provider, also in the twin.
    Scenario { runs_twins: cell.condition.name != "provider_hangs", ..script }
}

fn pool() -> impl Iterator<Item = Cell> {
    Cell::matching_among(POOL, cells::operations(), cells::paths(), SCRIPTED_CONDITIONS.iter())
        .filter(|cell| cell.applies())
}

#[test]
fn each_option_can_be_drawn() {
    cells::validate(POOL);
    let pool = Vec::from_iter(pool());
    for option in options::all() {
        assert!(pool.iter().any(|cell| option.applies(*cell)), "{} has no cell", option.name);
    }
    assert_eq!(draw(7).to_string(), draw(7).to_string());
}
