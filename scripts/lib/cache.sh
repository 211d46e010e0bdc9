# shellcheck shell=bash
# Keeps Cargo's output and the installed tools between CI runs on one machine. Test results are never cached.
# Each entry has a file `key`, which is written last, so an incomplete entry is never used.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/ringfence/ci
build_cache=$cache/builds

# has_key ENTRY KEY
has_key() { [[ -f $1/key && $(<"$1/key") == "$2" ]]; }

# Cargo does not notice a change of the wrapper, and it watches the clippy.toml of the checkout that made the build.
compiler() { rustc -vV && sha256sum scripts/lib/rustc-for-tests clippy.toml; }

size_kib() { du -skc "$@" | tail -n 1 | cut -f1; }

# Cargo itself finds what another lockfile or profile has outdated. Does nothing in a checkout that has a build already.
restore_builds() {
  local file
  [[ ! -e target/debug ]] && has_key "$build_cache" "$(compiler)" || return 0
  # Cargo never removes unused output, so the cache starts again once it has tripled.
  (($(size_kib "$build_cache/debug") < 3 * $(<"$build_cache/first-size"))) || return 0
  echo "reusing the builds in $build_cache"
  cp -a "$build_cache"/{debug,first-size} target
  # Cargo compares modification times, so only an unchanged file gets its earlier one.
  git ls-files -z | while IFS= read -rd '' file; do
    if cmp -s "$file" "$build_cache/sources/$file"; then
      touch -hr "$build_cache/sources/$file" "$file"
    else
      touch -ch "$file"
    fi
  done
  # Cargo does not notice that these variables now name another checkout.
  { git grep -lzE 'CARGO_(MANIFEST_|BIN_EXE_|TARGET_TMPDIR)' -- '*.rs' || true; } | xargs -0r touch
}

save_builds() {
  [[ -f target/first-size ]] || size_kib target/debug >target/first-size
  rm -rf "$build_cache/key" "$build_cache" &&
    mkdir -p "$build_cache/sources" &&
    git ls-files -z | xargs -0 cp -a --parents -t "$build_cache/sources" &&
    cp -a target/{debug,first-size} "$build_cache" &&
    compiler >"$build_cache/key"
}

# each_tool_directory FUNCTION: calls it with a directory that scripts/setup fills, its entry and the key of its pins.
each_tool_directory() {
  local visit=$1 system lockfile
  # A Debian package is unpacked with only those of its dependencies that the system lacks.
  system=$({ python3 -c 'import sys; print(sys.executable, sys.version)'; node --version; dpkg-query --show; } 2>/dev/null || true)
  pinned() { "$visit" "$1" "$cache/${1//\//-}" "$(cat - "${@:2}" <<<"$system" | sha256sum)"; }

  pinned target/tools scripts/setup scripts/lib/{debian.sh,quick_start.py}
  pinned target/python tests/{requirements,constraints}.txt examples/agents/requirements.txt sdk/python/pyproject.toml \
    scripts/lib/quick_start.py
  for lockfile in $(git ls-files '*/package-lock.json'); do
    pinned "${lockfile%/*}/node_modules" "$lockfile"
  done
}

# Installed files are replaced but not edited, so the copies can be hard links.
link_or_copy() { cp -alT "$1" "$2" 2>/dev/null || { rm -rf "$2" && cp -aT "$1" "$2"; }; }

restore_tool_directory() {
  local directory=$1 entry=$2 earlier file text
  [[ ! -e $directory ]] && has_key "$entry" "$3" || return 0
  echo "reusing $directory"
  link_or_copy "$entry/files" "$directory"

  # Launchers and their configuration name the checkout in which they were installed.
  earlier=$(<"$entry/checkout")
  for file in "$directory"/{bin/*,*/bin/*,*/fonts.conf,{,*/}pyvenv.cfg,lib/*/site-packages/*.pth}; do
    if [[ -L $file ]]; then
      text=$(readlink "$file")
      ln -sfn "${text/#"$earlier/"/"$PWD/"}" "$file"
    elif grep -qsIF "$earlier/" "$file"; then
      text=$(<"$file")
      printf '%s\n' "${text//"$earlier/"/"$PWD/"}" >"$file.new"
      chmod --reference="$file" "$file.new"
      mv "$file.new" "$file"
    fi
  done
}

save_tool_directory() {
  local directory=$1 entry=$2
  [[ -d $directory ]] && ! has_key "$entry" "$3" || return 0
  # A conda environment cannot move. micromamba links it again from its own cache.
  rm -rf "$entry/key" "$entry" &&
    mkdir -p "$entry" &&
    link_or_copy "$directory" "$entry/files" &&
    rm -rf "$entry"/files/{conda,setup.lock} &&
    pwd >"$entry/checkout" &&
    echo "$3" >"$entry/key"
}

restore_tools() { each_tool_directory restore_tool_directory; }

save_tools() { each_tool_directory save_tool_directory; }
