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
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      - run: scripts/setup llvm
      # Ubuntu 24.04 restricts the user namespaces that the tests of `exec --confine` need.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .github/fetch-vectors "$RUNNER_TEMP/vectors"
      - run: .ci/run
        env:
          RINGFENCE_VECTORS: ${{ runner.temp }}/vectors
          # A new ref has no earlier commit, and that of a forced push is not fetched.
          RINGFENCE_SLICE_BASE: ${{ github.event.pull_request.base.sha || (!github.event.created && !github.event.forced && github.event.before) || '' }}
          # Ubuntu's chromium package only installs a snap.
          RINGFENCE_CHROMIUM: google-chrome
