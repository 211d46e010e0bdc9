name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      # Ubuntu 24.04 restricts the user namespaces that the tests of `exec --confine` need.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .github/fetch-vectors "$RUNNER_TEMP/vectors"
      - run: .ci/run
        env:
          RINGFENCE_VECTORS: ${{ runner.temp }}/vectors
          # Ubuntu's chromium package only installs a snap.
          RINGFENCE_CHROMIUM: google-chrome

  package:
    strategy:
      matrix:
        # The packages need the glibc that they were built with, so this is older than the runner above.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: rustup toolchain install
      - run: scripts/package
      - run: docker build --tag ringfence target/packages/container
      - run: docker run --rm ringfence demo
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
          include-hidden-files: true
          if-no-files-found: error
