# Runs the long checks every week, with new seeds. The summary of a job has its table and its seed.
# It uses no cache, because GitHub deletes a cache after a week without use.
name: Long

on:
  schedule:
    - cron: "43 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        part: [fuzz, oracles, tests, matrix, simulation, linearizability, soak, upgrade]
    runs-on: ubuntu-24.04
    container:
      # As in ci.yml: Debian's packages, network namespaces and FUSE.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # `matrix` and `upgrade` build the previous release from its commit.
          fetch-depth: 0
      # The checkout belongs to the runner's user, but the container runs as root. A local
      # `git clone` ignores this setting in the environment.
      - run: git config --global safe.directory '*'
      - run: cargo xtask long ${{ matrix.part }}
        # GitHub ends a job after six hours. The logs must be uploaded before that.
        timeout-minutes: 330
      - run: cat target/long/results.md >> "$GITHUB_STEP_SUMMARY"
        if: ${{ !cancelled() }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: long-${{ matrix.part }}
          path: |
            target/long
            target/fuzz/runs/*/log
            target/fuzz/runs/*/*-*
          overwrite: true
