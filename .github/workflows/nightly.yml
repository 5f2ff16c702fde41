name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  sharded:
    strategy:
      fail-fast: false
      matrix:
        steps: [mutants, long-tests simulations]
        shard: [0, 1, 2, 3, 4, 5, 6, 7]
    uses: ./.github/workflows/steps.yml
    with:
      steps: ${{ matrix.steps }}
      shard: ${{ matrix.shard }}/8
      minutes: 300

  linux:
    strategy:
      fail-fast: false
      matrix:
        steps: [alerts abort serde, all-slow-tests, kubernetes, wine, arm, targets features fuzzers protocol-bugs, packages sizes, benchmarks, many-requests generators]
    uses: ./.github/workflows/steps.yml
    with:
      steps: ${{ matrix.steps }}
      minutes: 300
