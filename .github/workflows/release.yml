# Attaches the files of 'just release' to a tag. This workflow has passed actionlint, but has not run on GitHub yet.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # A newer system would give the programs a glibc that EL 9 lacks.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the tools for arm64
        run: |
          apt-get update
          apt-get install -y --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          rustup target add aarch64-unknown-linux-gnu
      - run: deploy/packages/release
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files/
          if-no-files-found: error
  # Only this job can write to the repository, and it runs no code of the dependencies.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-files
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes "See CHANGELOG.md for the upgrade steps." ./*
        env:
          GH_TOKEN: ${{ github.token }}
