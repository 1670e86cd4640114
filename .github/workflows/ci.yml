name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  # `rust-version` of Cargo.toml. A later clippy has new warnings, which would fail the gate.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # The gate installs an S3 server and its other tools with it.
      - uses: mamba-org/setup-micromamba@v2
      # As root, because some tests mount file systems. Git only trusts a repository of its own user.
      - run: |
          sudo chown --recursive root .
          sudo --preserve-env env "PATH=$PATH:/usr/sbin" "CARGO_HOME=$HOME/.cargo" "RUSTUP_HOME=$HOME/.rustup" HOME=/root .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --workspace --locked --no-fail-fast
