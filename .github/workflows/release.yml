# Pushing a tag such as v0.1.0 makes the release. CONTRIBUTING.md describes it, and .ci/release has the steps.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"
  TAG: ${{ github.ref_name }}
  REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        include:
          # The book first, because `crates` edits the README.
          - { name: sources, runner: ubuntu-24.04, steps: book crates }
          - { name: x86_64, runner: ubuntu-24.04, steps: program image }
          - { name: aarch64, runner: ubuntu-24.04-arm, steps: program image }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: .ci/release notes ${{ matrix.steps }}
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.name }}
          path: target/artifacts
          if-no-files-found: error
          overwrite: true

  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/download-artifact@v6
        with:
          path: target/artifacts
          merge-multiple: true
      - run: |
          .ci/release checksums
          .ci/release notes >target/notes.md
          # A repetition leaves a public release as it is. An attempt that was interrupted has left a draft.
          is_draft="$(gh release view "$TAG" --json isDraft --jq .isDraft || true)"
          if [ "$is_draft" = true ]; then gh release delete "$TAG" --yes; fi
          if [ "$is_draft" != false ]; then gh release create "$TAG" --verify-tag --notes-file target/notes.md target/artifacts/*; fi
        env:
          GH_TOKEN: ${{ github.token }}

  # Last, because a published crate cannot be replaced. The job `build` has tested these crates.
  crates:
    needs: publish
    runs-on: ubuntu-24.04
    # It waits up to two hours for the rate limit of the registry.
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: .ci/publish
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
