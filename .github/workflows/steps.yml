name: Steps of .ci/run

on:
  workflow_call:
    inputs:
      steps:
        type: string
        required: true
      shard:
        type: string
        default: ""
      minutes:
        type: number
        default: 45

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.minutes }}
    # The tests need Debian's packages, and root with the right to create network namespaces.
    container:
      image: rust:1.100-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory '*'
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      # The conformance suite of MCP needs it.
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - if: contains(inputs.steps, 'kubernetes')
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ inputs.steps }}
      - run: .ci/run install ${{ inputs.steps }}
        env:
          SHARD: ${{ inputs.shard }}
