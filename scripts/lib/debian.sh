# shellcheck shell=bash disable=SC2154
# Installs Debian packages under target/tools. Needs no root and runs no maintainer script, so no service starts.

debian=$tools/debian

# Runs apt-get with the system's sources, but with private package lists and a private cache.
private_apt() {
  apt-get -qq -o Dir::State::Lists="$tools/apt/lists" -o Dir::Cache="$tools/apt" \
    -o Debug::NoLocking=true -o APT::Sandbox::User="$(id -un)" "$@" >/dev/null
}

# Unpacks a package and those of its dependencies that the system lacks.
unpack_package() {
  have apt-get || die "$1 is missing; install it with the system's package manager and put it on PATH"
  echo "installing $1 into target/tools" >&2
  mkdir -p "$tools"/apt/{lists,archives}/partial "$debian"
  if [[ -z ${lists_updated:-} ]]; then
    private_apt update
    lists_updated=1
  fi
  private_apt install --download-only --reinstall --no-install-recommends "$1"
  local archive
  for archive in "$tools"/apt/archives/*.deb; do
    dpkg-deb --extract "$archive" "$debian"
    rm "$archive"
  done
}

# Puts unpacked programs on PATH, through wrappers that locate the unpacked shared libraries.
expose_programs() {
  local program libraries
  libraries=$(find "$debian" -maxdepth 4 -type d -path '*/lib/*-linux-gnu*' | paste -sd:)
  for program; do
    # A program can be a link to a dependency, which is not unpacked if the system has it.
    if [[ -L $program && ! -e $program ]]; then
      ln -sf "/$(realpath --canonicalize-missing --relative-base="$debian" "$program")" "$program"
    fi
    [[ -x $program ]] || die "the unpacked packages do not contain $program"
    printf '#!/usr/bin/env bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$libraries" "$program" >"$tools/bin/${program##*/}"
    chmod +x "$tools/bin/${program##*/}"
  done
}
