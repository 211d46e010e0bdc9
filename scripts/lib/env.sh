# shellcheck shell=bash
# Environment shared by the scripts. Source it from the repository root.

tools=$PWD/target/tools
# Debian installs servers into sbin, which is not on an ordinary user's PATH.
export PATH=$tools/bin:$PATH:/usr/sbin:/sbin
export npm_config_update_notifier=false
# Container images often set this, and scripts/setup installs no bytecode.
unset PYTHONDONTWRITEBYTECODE

# Cargo reuses a build only if the packages and features match, so every test command selects the same ones.
# shellcheck disable=SC2034
workspace=(--workspace --exclude ringfence-bench --all-features --locked)
# The build of the README's two commands. It has no injected bugs, and optimizes less. It is not incremental,
# which shortens the first build; set CARGO_INCREMENTAL=1 if you edit the code.
# shellcheck disable=SC2034
basic=(--profile dev --config build.incremental=false --workspace --exclude=ringfence-{bench,chaos,instructions}
  --exclude=example-refunds --features ringfence-guard/sqlx --locked --target-dir target)

# Builds programs as the tests do, so that neither recompiles after the other.
build_for_tests() { cargo build --profile test "${workspace[@]}" "$@"; }

# The compiler's allocator, jemalloc, takes fewer page faults with huge pages.
compile() { MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always} "$@"; }

have() { command -v "$1" >/dev/null; }

die() {
  echo "$0: $*" >&2
  exit 1
}

step() { printf '\n== %s (%d s)\n' "$*" "$SECONDS"; }

# timed NAME COMMAND...: runs a step, and prints its CPU time. The subshell keeps background jobs out of that time.
timed() {
  step "$1"
  (
    TIMEFORMAT="CPU time: %0U s user, %0S s system, in %0R s: $1"
    time "${@:2}"
  )
}

# Prints the comment at the top of the running script and exits with the given status.
usage() {
  sed -n '2,/^[^#]/s/^# \?//p' "scripts/${0##*/}" >&$(($1 ? 2 : 1))
  exit "$1"
}
