name: Long suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    strategy:
      fail-fast: false
      matrix:
        suite: [basic, rust, e2e, postgres, undo, alerts, systemd, simulation, instructions, chaos, shop, features, upgrade]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      # Ubuntu 24.04 restricts the user namespaces that the tests of `exec --confine` need.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo apt-get update && sudo apt-get install --yes valgrind
        if: matrix.suite == 'instructions'
      - run: sudo apt-get update && sudo apt-get install --yes debian-archive-keyring
        if: matrix.suite == 'systemd'
      # Some faults and packages need root.
      - run: sudo --preserve-env env "PATH=$PATH" scripts/test-long ${{ matrix.suite }}
        env:
          # Ubuntu's chromium package only installs a snap.
          RINGFENCE_CHROMIUM: google-chrome
