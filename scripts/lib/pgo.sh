# shellcheck shell=bash
# The build of the packages: the dist profile with profile-guided optimization. Source it after env.sh.

rustc_fact() { rustc -vV | sed -n "s/^$1: //p"; }

# Prints an llvm-profdata of the compiler's own major version, because the format of a raw profile depends on it.
find_profdata() {
  local major program
  major=$(rustc_fact 'LLVM version' | cut -d. -f1)
  for program in "$(rustc --print sysroot)/lib/rustlib/$(rustc_fact host)/bin/llvm-profdata" llvm-profdata{,-"$major"}; do
    [[ $("$program" --version 2>/dev/null) == *"LLVM version $major."* ]] && echo "$program" && return
  done
  return 1
}

have_profiler_runtime() { compgen -G "$(rustc --print target-libdir)/libprofiler_builtins*" >/dev/null; }

# build_dist FLAG...: sets `binary`. With --target, the flags do not apply to build scripts and macros.
build_dist() {
  local host flags IFS=$'\x1f'
  host=$(rustc_fact host)
  IFS=' ' read -ra flags <<<"${RUSTFLAGS:-}"
  [[ -z ${CARGO_ENCODED_RUSTFLAGS:-} ]] || flags=("$CARGO_ENCODED_RUSTFLAGS")
  flags+=("$@")
  CARGO_ENCODED_RUSTFLAGS="${flags[*]}" cargo build --profile dist --locked --target "$host" --package ringfence --bin ringfence
  binary=${CARGO_TARGET_DIR:-target}/$host/dist/ringfence
}

# Sets `binary`.
build_optimized() {
  local profdata profiles
  if ! have python3 || ! have_profiler_runtime || ! profdata=$(find_profdata || { scripts/setup llvm >&2 && find_profdata; }); then
    echo "notice: building without profile-guided optimization, so the program will be slower. That needs python3, a Rust" \
      "with its profiler runtime, and llvm-profdata; run \`rustup component add llvm-tools\`, or install micromamba" >&2
    build_dist
    return
  fi
  profiles=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/pgo")
  step "instrumented build"
  # Counters are matched by symbol names, which depend on Cargo's profile but not on these flags. The steps that the
  # flags skip come after the instrumentation.
  build_dist "-Cprofile-generate=$profiles" -Clto=off -Clinker-plugin-lto=no -Cllvm-args=-inline-threshold=25
  step "training"
  rm -rf "$profiles"
  LLVM_PROFILE_FILE=$profiles/%m.profraw python3 packaging/training.py "$binary"
  "$profdata" merge --output "$profiles/merged.profdata" "$profiles"/*.profraw
  step "optimized build"
  build_dist "-Cprofile-use=$profiles/merged.profdata"
}
