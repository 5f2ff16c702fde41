//! Runs the target that `FUZZ_TARGET` names under libFuzzer. `just fuzz NAME` builds and starts it.

#![no_main]

use std::sync::LazyLock;

use nebula::fuzz::Target;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    let targets = || macula::fuzz::TARGETS.iter().chain(nebula::fuzz::TARGETS);

    targets().find(|target| target.name == name).unwrap_or_else(|| {
        let names = Vec::from_iter(targets().map(|target| target.name));
        eprintln!("unknown fuzz target {name:?}: set FUZZ_TARGET to one of {}", names.join(", "));
        std::process::exit(2)
    })
});

// An unknown name must not be reported as a crash of the first input.
libfuzzer_sys::fuzz_target!(init: { LazyLock::force(&TARGET); }, |bytes: &[u8]| (TARGET.run)(bytes));
