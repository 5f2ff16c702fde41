# Lists the recipes.
default:
    @just --list

# Runs steps of CI, or all of them: `just ci format clippy`.
ci *steps:
    .ci/run {{steps}}

# The steps of CI that need only Rust, and the tests that are not ignored.
verify:
    .ci/run format clippy docs
    cargo test-all
    cargo test --workspace --doc

# The nightly tier, for some hours.
nightly:
    .ci/run nightly

# Formats, and applies what clippy can repair by itself.
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo clippy --workspace --test '*' --fix --allow-dirty --allow-staged
    cargo fmt --all

# A cluster of three processes that loses two of them; `just quickstart --data FILE` takes a table.
quickstart *args:
    cargo run -p quickstart -- {{args}}

# libFuzzer on one target for some seconds, from its corpus; what it finds is in `tests/fuzz/artifacts`.
fuzz target seconds="60":
    mkdir -p tests/fuzz/target/inputs/{{target}} tests/fuzz/artifacts
    cd tests/fuzz && RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing" cargo run --target "$(rustc -vV | sed -n 's/^host: //p')" --bin {{target}} -- -max_total_time={{seconds}} -artifact_prefix=artifacts/{{target}}- target/inputs/{{target}} corpus/{{target}}

# Mutation testing: `just mutants routing --re Breaker`, or `just mutants patches`.
mutants *args="all":
    .ci/mutants {{args}}

# Nine processes use every feature under injected faults, by default for an hour. Needs Linux and Postgres.
soak *args:
    cargo run --release -p e2e -- soak {{args}}

# Locks of processes that are killed, stopped and cut off, for an hour; `LOCKS_SEED=7` repeats the faults of a run.
locks-hour:
    LOCKS_SECONDS=3600 cargo test -p e2e --test processes locks:: -- --include-ignored --nocapture
