# Builds and tests a release. For a tag, it also signs the files and creates a draft release: see
# RELEASING.md. It uses no cache, so that a release depends only on the sources.
name: Dist

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

# Two runs must not write the same draft.
concurrency:
  group: dist-${{ github.ref }}

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  # `linux` and `macos` upload in their last step, so an artifact has passed all tests of its job.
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
          overwrite: true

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
          overwrite: true

  docs:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Build the site
        run: |
          # docs/theme/search.js depends on the internals of mdBook, so the version is pinned.
          micromamba create --yes --prefix "$RUNNER_TEMP/mdbook" --channel conda-forge mdbook=0.5.2
          "$RUNNER_TEMP/mdbook/bin/mdbook" build docs
          mkdir target/site
          cd target/site
          tar -czf phalanx-docs.tar.gz -C .. --transform 's/^book/phalanx-docs/' book
          sha256sum phalanx-docs.tar.gz > SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: part-docs
          path: target/site
          if-no-files-found: error
          overwrite: true
      - name: Take the release notes from the changelog
        if: github.ref_type == 'tag'
        run: |
          version=${GITHUB_REF_NAME#v}
          awk -v version="$version" '/^## / { found = ($2 == version); next } found' \
            CHANGELOG.md > notes.md
          if ! grep -q '[^[:space:]]' notes.md; then
            echo "::error::CHANGELOG.md has no text under '## $version': see RELEASING.md."
            exit 1
          fi
          # Point relative links to the files of the tag.
          base=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          sed -i -E -e 's|\]\(#|](CHANGELOG.md#|g' -e "s|\]\(([^):]+)\)|]($base/\1)|g" notes.md
      - uses: actions/upload-artifact@v4
        if: github.ref_type == 'tag'
        with:
          name: notes
          path: notes.md
          if-no-files-found: error
          overwrite: true

  # Without `!cancelled()`, a failed build for arm64 or macOS would skip this job and all later ones.
  collect:
    needs: [linux, macos, docs]
    if: ${{ !cancelled() && needs.docs.result == 'success' }}
    outputs:
      missing: ${{ steps.builds.outputs.missing }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions: {}
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: part-*
      - name: Find the builds that have failed
        id: builds
        run: |
          if [ ! -d part-linux-x86_64 ]; then
            echo "::error::A release needs the build for Linux on x86_64. Re-run the failed jobs."
            exit 1
          fi
          missing=
          for build in linux-aarch64 macos-aarch64 macos-x86_64; do
            if [ ! -d "part-$build" ]; then
              echo "::warning::The build $build has failed, so the release lacks its files."
              missing=${missing:+$missing, }$build
            fi
          done
          echo "missing=$missing" >> "$GITHUB_OUTPUT"
      - name: Write one list of checksums for all files
        run: |
          for part in part-*; do
            (cd "$part" && sha256sum --check --strict SHA256SUMS && rm SHA256SUMS)
          done
          # Both Linux jobs package the chart. Any other duplicate name makes cp fail.
          rm -f part-linux-aarch64/phalanx-*.tgz
          mkdir dist
          cp part-*/* dist
          (cd dist && sha256sum -- *) > SHA256SUMS
          mv SHA256SUMS dist
      - uses: actions/upload-artifact@v4
        with:
          name: phalanx-unsigned
          path: dist
          if-no-files-found: error
          overwrite: true

  # Only this job gets the key. It must not check out the repository or run anything from the
  # artifact, because the build script of any dependency could then read the key.
  sign:
    needs: collect
    if: ${{ !cancelled() && needs.collect.result == 'success' && github.ref_type == 'tag' }}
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
            echo "::error::Set the secret RELEASE_SIGNING_KEY, and re-run this job: see RELEASING.md."
            exit 1
          fi
          trap 'rm -f "$RUNNER_TEMP/key"' EXIT
          (umask 077 && printf '%s\n' "$KEY" > "$RUNNER_TEMP/key")
          ssh-keygen -Y sign -n file -f "$RUNNER_TEMP/key" SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: phalanx
          path: dist
          if-no-files-found: error
          overwrite: true

  # Only this job may write to the repository. Like `sign`, it must run no code of the repository.
  draft:
    needs: [collect, sign]
    if: ${{ !cancelled() && needs.sign.result == 'success' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: phalanx
          path: dist
      - uses: actions/download-artifact@v4
        with:
          name: notes
      - name: Check the files
        working-directory: dist
        run: |
          ssh-keygen -Y check-novalidate -n file -s SHA256SUMS.sig < SHA256SUMS
          sha256sum --check --strict SHA256SUMS
      - name: Name the missing builds in the notes
        if: needs.collect.outputs.missing != ''
        env:
          MISSING: ${{ needs.collect.outputs.missing }}
        run: printf '\n**This release has no files for %s.**\n' "$MISSING" >> notes.md
      - name: Make the draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          TAG: ${{ github.ref_name }}
        run: |
          commit=$(gh api "repos/$GH_REPO/commits/tags/$TAG" --jq .sha)
          if [ "$commit" != "$GITHUB_SHA" ]; then
            echo "::error::The tag $TAG has moved to $commit. Use the run for that commit."
            exit 1
          fi

          is_draft=$(gh api --paginate "repos/$GH_REPO/releases" \
            --jq '.[] | select(.tag_name == env.TAG) | .draft')
          if [ "$is_draft" = true ]; then
            gh release delete "$TAG" --yes
          elif [ -n "$is_draft" ]; then
            echo "::error::$TAG is already published, or has several drafts. Nothing was changed."
            exit 1
          fi

          is_prerelease=false
          if [[ $TAG == *-* ]]; then
            is_prerelease=true
          fi
          # A failed upload can leave a draft without the signature, so the final title is set last.
          gh release create "$TAG" dist/* --draft --verify-tag --prerelease="$is_prerelease" \
            --notes-file notes.md --title "Incomplete: do not publish"
          gh release edit "$TAG" --draft --title "Phalanx ${TAG#v}"
