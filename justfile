# Lists the recipes.
default:
    @just --list

# Runs all of CI, some steps, or a tier of tests: `just ci format clippy`, `just ci test-all hedg`.
ci *steps:
    .ci/run {{steps}}

# The steps of CI that need only Rust, and the tests that are not ignored.
verify:
    .ci/run format clippy docs
    .ci/run test-all
    cargo test --workspace --doc

# The nightly tier, for some hours.
nightly:
    .ci/run nightly

# Formats, and applies what clippy can repair by itself.
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo clippy --workspace --test '*' --fix --allow-dirty --allow-staged
    cargo fmt --all

# Points the manual's links to API items at their current lines.
links:
    .ci/api-links

# Builds the manual as a site in `target/book`; `just book serve` shows it while you edit.
book *args:
    .ci/book {{args}}

# Retakes the README's picture of the dashboard. Needs Chromium and chromedriver.
picture:
    .ci/picture

# The CPU time and the size of a clean build: `just first-build dev`.
first-build *args:
    bench/first-build {{args}}

# A cluster of three processes that loses two of them; `just quickstart --data FILE` takes a table.
quickstart *args:
    cargo run -p quickstart -- {{args}}

# libFuzzer on one target for some seconds, from its corpus; what it finds is in `tests/fuzz/artifacts`.
fuzz target seconds="60":
    mkdir -p tests/fuzz/target/inputs/{{target}} tests/fuzz/artifacts
    cd tests/fuzz && FUZZ_TARGET={{target}} RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing" cargo run --target "$(rustc -vV | sed -n 's/^host: //p')" -- -max_total_time={{seconds}} -artifact_prefix=artifacts/{{target}}- target/inputs/{{target}} corpus/{{target}}

# Mutation testing: `just mutants routing --re Breaker`, or `just mutants patches`.
mutants *args="all":
    .ci/mutants {{args}}

# Nine processes use every feature under injected faults, by default for an hour. Needs Linux and Postgres.
soak *args:
    cargo run --release -p e2e -- soak {{args}}

# Locks of processes that are killed, stopped and cut off, for an hour; `LOCKS_SEED=7` repeats the faults of a run.
locks-hour:
    LOCKS_SECONDS=3600 cargo test -p e2e --test processes locks:: -- --include-ignored --nocapture
