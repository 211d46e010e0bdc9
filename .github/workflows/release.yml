# A pushed tag is published. A run that is started by hand builds the same files and publishes nothing. See CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  # The library crates and the internal crates that they need, each after its dependencies.
  CRATES: protocol platform input connect messages client guard audit collide

defaults:
  run:
    # Unlike the default shell, this one fails if any command of a pipeline fails.
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with the packages and the changelog
        if: github.event_name == 'push'
        run: |
          version=${GITHUB_REF_NAME#v}
          scripts/set-version --check "$version"
          if ! grep -E "^## $version( |\$)" CHANGELOG.md | grep -v unreleased; then
            echo "CHANGELOG.md has no heading for $version, or calls it unreleased" >&2
            exit 1
          fi

  check:
    needs: version
    uses: ./.github/workflows/ci.yml

  program:
    needs: version
    strategy:
      matrix:
        # The packages need the glibc that they were built with, so these runners are older than the others.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: rustup toolchain install
      - run: scripts/package
      - run: pipx run twine check --strict target/packages/*.whl
      - name: Build and try the image
        run: |
          docker build --tag ringfence target/packages/container
          docker run --rm ringfence demo
          version=$(docker run --rm ringfence --version | awk 'NR == 1 { print $2 }')
          docker tag ringfence "ringfence:$version"
          docker save "ringfence:$version" | gzip >"target/packages/ringfence-$version-$(uname -m)-image.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: program-${{ runner.arch }}
          path: target/packages/ringfence*
          if-no-files-found: error

  libraries:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup toolchain install
      - name: Build the crates from their packages
        run: |
          read -ra crates <<<"$CRATES"
          cargo package --locked --all-features "${crates[@]/#/--package=ringfence-}"
      - run: pipx run build --outdir target/packages sdk/python
      - run: pipx run twine check --strict target/packages/*
      - run: npm ci --ignore-scripts && npm pack --pack-destination ../../target/packages
        working-directory: sdk/typescript
      - uses: actions/upload-artifact@v7
        with:
          name: libraries
          path: target/packages/ringfence*
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: [check, program, libraries]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          # The checks have artifacts of their own in this run.
          pattern: "{program-*,libraries}"
          path: dist
          merge-multiple: true
      - name: Write the checksums and the notes
        run: |
          (cd dist && sha256sum ringfence* >SHA256SUMS)
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md |
            sed -E "s|\]\(([^):#][^):]*)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" >notes.md
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*
        env:
          GH_TOKEN: ${{ github.token }}

  # Each step skips what its registry already has, so that this job can run again after a partial upload.
  registries:
    if: vars.PUBLISH_TO_REGISTRIES == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: "{program-*,libraries}"
          path: target/packages
          merge-multiple: true
      - uses: actions/setup-node@v6
        with:
          node-version: 26
          registry-url: https://registry.npmjs.org
      - run: rustup toolchain install
      - name: PyPI
        run: pipx run twine upload --skip-existing target/packages/*.whl "target/packages/ringfence-${GITHUB_REF_NAME#v}.tar.gz"
        env:
          TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
      - name: npm
        run: test -n "$(npm view "ringfence@${GITHUB_REF_NAME#v}" version)" || npm publish ./target/packages/*.tgz
        env:
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
      - name: crates.io
        # The crates are already verified, so no build script runs with the token.
        run: |
          for crate in $CRATES; do
            cargo info --registry crates-io "ringfence-$crate@${GITHUB_REF_NAME#v}" ||
              cargo publish --locked --no-verify --package "ringfence-$crate"
          done
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
