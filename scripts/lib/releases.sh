# shellcheck shell=bash
# The earlier releases, from tests/fixtures/releases. Source it from the repository root, after env.sh.

previous_commit() { awk 'END { print $2 }' tests/fixtures/releases; }

# release_commit VERSION
release_commit() {
  awk -v version="$1" '$1 == version { print $2; found = 1 } END { exit !found }' tests/fixtures/releases ||
    die "release $1 is not in tests/fixtures/releases"
}

# extract_release COMMIT DIRECTORY: replaces the directory. The files get the current time, so that cargo rebuilds them.
extract_release() {
  git cat-file -e "$1" 2>/dev/null || die "commit $1 is missing; run git fetch --unshallow"
  rm -rf "$2"
  mkdir -p "$2"
  git archive "$1" | tar -xm -C "$2"
}
