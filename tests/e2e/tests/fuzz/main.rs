//! Runs the fuzz targets (`tests/fuzz/`) on their committed corpus and on mutations of valid inputs. An
//! input that crashed a target is added to the corpus, and so becomes a case of this test.
//!
//! `FUZZ_CORPUS=write cargo test -p e2e --test fuzz` adds the samples to the corpus.

use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

mod inputs;
mod memory;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// The allocator's statistics are process-wide, so each test that reads them starts with
/// `isolate!()`.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

use inputs::{corpus, folder, mutate, mutations, targets};

#[test]
fn targets_survive_the_corpus() {
    if std::env::var_os("FUZZ_CORPUS").is_some() {
        write_samples();
    }
    for target in targets() {
        let files = corpus(target.name);
        assert!(files.len() >= 2, "{}: {} files", target.name, files.len());
        for bytes in files.iter().chain(&(target.samples)()) {
            (target.run)(bytes);
        }
    }
    let root = fs::read_dir(folder()).unwrap();
    assert_eq!(root.count(), targets().len(), "a corpus folder has no target");
}

#[test]
fn targets_survive_mutations_of_valid_inputs() {
    for target in targets() {
        let mut seeds = (target.samples)();
        seeds.extend(corpus(target.name));
        let some = (any::<prop::sample::Index>(), any::<prop::sample::Index>());
        let mut runner = TestRunner::new(Config { cases: 256, ..Config::default() });
        let run = runner.run(&(some, mutations()), |((one, other), mutations)| {
            let (one, other) = (one.get(&seeds), other.get(&seeds));
            (target.run)(&mutate(one, other, &mutations));
            Ok(())
        });
        run.unwrap_or_else(|error| panic!("{}: {error}", target.name));
    }
}

#[test]
fn targets_survive_random_bytes() {
    for target in targets() {
        let mut runner = TestRunner::new(Config { cases: 256, ..Config::default() });
        let run = runner.run(&prop::collection::vec(any::<u8>(), 0..600), |bytes| {
            (target.run)(&bytes);
            Ok(())
        });
        run.unwrap_or_else(|error| panic!("{}: {error}", target.name));
    }
}

fn write_samples() {
    for target in targets() {
        let folder = folder().join(target.name);
        fs::create_dir_all(&folder).unwrap();
        let samples = (target.samples)();
        let cut = samples[0][..samples[0].len() / 2].to_vec();
        let lying = [&[0xff; 5][..], &samples[0]].concat();
        let all = samples.into_iter().chain([cut, lying]);
        for (n, bytes) in all.enumerate() {
            let path: PathBuf = folder.join(format!("{n:02}"));
            fs::write(path, bytes).unwrap();
        }
    }
}
