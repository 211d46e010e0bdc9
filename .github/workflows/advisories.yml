name: Advisories

# A new advisory needs no commit, so this check has a schedule instead of failing unrelated pull requests.
on:
  schedule:
    - cron: "43 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      - run: scripts/deny --advisories
      - run: npm --prefix sdk/typescript audit --omit=dev
        if: ${{ !cancelled() }}
