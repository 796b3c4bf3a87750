# Checks each change. All logic is in `cargo xtask`, so that every step also runs on your machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: "0"

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # The tests use programs from Debian's packages, and Ubuntu lacks some of them.
      image: rust:1.100-bookworm
      # Tests create network namespaces and mount FUSE file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target
          key: ci-${{ hashFiles('rust-toolchain.toml', 'Cargo.lock', 'xtask/src/tools.rs', 'tests/requirements*.txt') }}
      - run: cargo xtask ci
        env:
          # The checkout belongs to the runner's user, but the container runs as root.
          GIT_CONFIG_COUNT: "1"
          GIT_CONFIG_KEY_0: safe.directory
          GIT_CONFIG_VALUE_0: "*"

  # Runs directly on the runner, because the container of the job above has neither Docker nor Helm.
  containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: containers-${{ hashFiles('rust-toolchain.toml', 'Cargo.lock', 'xtask/src/tools.rs', 'tests/requirements*.txt') }}
      - run: cargo xtask dist chart
      - run: cargo xtask dist image --debug
      - run: cargo xtask dist test containers
