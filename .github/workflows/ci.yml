# The Linux jobs call the steps of .ci/run, so that a local run can repeat them. They rotate tests, but no steps.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        steps: [format clippy default-features derives docs book, test, clients examples ui]
    uses: ./.github/workflows/steps.yml
    with:
      steps: ${{ matrix.steps }}

  deny:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: .ci/run deny

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      # nebula/docs is a symbolic link, and tests compare files byte for byte.
      - run: git config --global core.symlinks true && git config --global core.autocrlf false
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run test-all --locked --no-fail-fast
        shell: bash
      - run: cargo test --workspace --locked --no-fail-fast --doc
