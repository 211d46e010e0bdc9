# The checks of .ci/run, divided among jobs, which leave out no case. That script and scripts/test list the checks of each part.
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
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # Ubuntu's chromium package only installs a snap.
  RINGFENCE_CHROMIUM: google-chrome

jobs:
  lints:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      - run: .ci/run lints

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: .ci/run build
      # An artifact loses the permissions and times of its files, and an archive in it keeps them.
      - name: Pack the build
        run: |
          tar --create --zstd --format=posix --file "$RUNNER_TEMP/build.tar.zst" target/debug
          tar --create --zstd --file "$RUNNER_TEMP/programs.tar.zst" --exclude=target/debug/{build,incremental} target/debug
      - uses: actions/upload-artifact@v7
        with:
          name: ci-build
          path: ${{ runner.temp }}/build.tar.zst
          compression-level: 0
          retention-days: 3
          overwrite: true
      - uses: actions/upload-artifact@v7
        with:
          name: ci-programs
          path: ${{ runner.temp }}/programs.tar.zst
          compression-level: 0
          retention-days: 3
          overwrite: true

  tests:
    name: tests (${{ matrix.part }})
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          - { part: rust, artifact: build }
          - { part: sdk, artifact: programs }
          - { part: e2e --shard 1/6, artifact: programs }
          - { part: e2e --shard 2/6, artifact: programs }
          - { part: e2e --shard 3/6, artifact: programs }
          - { part: e2e --shard 4/6, artifact: programs }
          - { part: e2e --shard 5/6, artifact: programs }
          - { part: e2e --shard 6/6, artifact: programs }
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      # Cargo would compile every source again that is newer than the build.
      - run: find . -path ./.git -prune -o -exec touch --no-dereference --date=2000-01-01 {} +
      - uses: actions/download-artifact@v8
        with:
          name: ci-${{ matrix.artifact }}
      - run: tar --extract --file ${{ matrix.artifact }}.tar.zst && rm ${{ matrix.artifact }}.tar.zst
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      - run: scripts/setup llvm
      # Ubuntu 24.04 restricts the user namespaces that the tests of `exec --confine` need.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .github/fetch-vectors "$RUNNER_TEMP/vectors"
      - run: .ci/run ${{ matrix.part }}
        env:
          RINGFENCE_VECTORS: ${{ runner.temp }}/vectors
