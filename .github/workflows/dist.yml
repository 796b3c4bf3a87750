# Builds and tests a release, and keeps its files as an artifact of the run. It uses no cache, so
# that a release depends only on the sources. RELEASING.md says how to publish the files.
name: Dist

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {arch: x86_64, runner: ubuntu-24.04}
          - {arch: aarch64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # Helm, Kubernetes and CoreDNS come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: cargo xtask dist ${TAG:+--git-tag "$TAG"}
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
      - uses: actions/upload-artifact@v4
        with:
          name: part-linux-${{ matrix.arch }}
          path: |
            target/dist/phalanx*
            target/dist/SHA256SUMS
          if-no-files-found: error

  macos:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {arch: aarch64, runner: macos-15}
          - {arch: x86_64, runner: macos-15-intel}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo xtask dist gwctl
      - run: shasum -a 256 gwctl-*.tar.gz > SHA256SUMS
        working-directory: target/dist/gwctl
      - uses: actions/upload-artifact@v4
        with:
          name: part-macos-${{ matrix.arch }}
          path: target/dist/gwctl
          if-no-files-found: error

  collect:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions: {}
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: part-*
      - name: Write one list of checksums for all files
        run: |
          for part in part-*; do
            (cd "$part" && sha256sum --check --strict SHA256SUMS && rm SHA256SUMS)
          done
          # Both Linux jobs package the chart. Any other duplicate name makes cp fail.
          rm part-linux-aarch64/phalanx-*.tgz
          mkdir dist
          cp part-*/* dist
          (cd dist && sha256sum -- *) > SHA256SUMS
          mv SHA256SUMS dist
      - uses: actions/upload-artifact@v4
        with:
          name: phalanx-unsigned
          path: dist
          if-no-files-found: error

  # Only this job gets the key. It must not check out the repository or run anything from the
  # artifact, because the build script of any dependency could then read the key.
  sign:
    needs: collect
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: release
    permissions: {}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: phalanx-unsigned
          path: dist
      - name: Sign the checksums
        working-directory: dist
        env:
          KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          sha256sum --check --strict SHA256SUMS
          rm -f SHA256SUMS.sig
          if [ -z "$KEY" ]; then
            echo "::warning::The secret RELEASE_SIGNING_KEY is not set, so the release is not signed."
            exit 0
          fi
          trap 'rm -f "$RUNNER_TEMP/key"' EXIT
          (umask 077 && printf '%s\n' "$KEY" > "$RUNNER_TEMP/key")
          ssh-keygen -Y sign -n file -f "$RUNNER_TEMP/key" SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: phalanx
          path: dist
          if-no-files-found: error
