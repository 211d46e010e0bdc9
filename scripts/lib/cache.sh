# shellcheck shell=bash
# Keeps Cargo's output between CI runs on one machine. Tools and test results are never cached.

build_cache=${XDG_CACHE_HOME:-$HOME/.cache}/ringfence/ci

# Cargo never removes unused output, so other dependencies or another compiler start a new cache.
build_cache_key() { { rustc -vV && cat Cargo.toml Cargo.lock; } | sha256sum; }

# Does nothing in a checkout that has a build already.
restore_builds() {
  local file
  [[ ! -e target/debug && ! -e target/lints ]] || return 0
  [[ -f $build_cache/key && $(<"$build_cache/key") == "$(build_cache_key)" ]] || return 0
  echo "reusing the builds in $build_cache"
  cp -a "$build_cache"/{debug,lints} target
  # Cargo compares modification times, so only an unchanged file gets its earlier one.
  git ls-files -z | while IFS= read -rd '' file; do
    if cmp -s "$file" "$build_cache/sources/$file"; then
      touch -hr "$build_cache/sources/$file" "$file"
    else
      touch -ch "$file"
    fi
  done
  # Cargo does not notice that these variables now name another checkout.
  git grep -lzE 'CARGO_(MANIFEST_|BIN_EXE_|TARGET_TMPDIR)' -- '*.rs' | xargs -0 touch
}

# The key is written last, so an incomplete cache is never used.
save_builds() {
  rm -rf "$build_cache/key" "$build_cache" &&
    mkdir -p "$build_cache/sources" &&
    git ls-files -z | xargs -0 cp -a --parents -t "$build_cache/sources" &&
    cp -a target/{debug,lints} "$build_cache" &&
    build_cache_key >"$build_cache/key"
}
