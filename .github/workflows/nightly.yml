name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        steps: [alerts abort, targets features fuzzers mutants, all-releases, packages sizes, benchmarks, long-tests, simulations, many-requests generators]
    uses: ./.github/workflows/steps.yml
    with:
      steps: ${{ matrix.steps }}
      minutes: 300
