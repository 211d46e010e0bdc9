# shellcheck shell=bash
# Clippy and rustdoc need only the metadata of each dependency. The tests' build has produced it, but Cargo would
# compile it again under another name. rustc-for-tests sources this file to copy it instead.

# describe_unit ARG...: sets `directory`, `stem` and `key`. Equal keys mean the same source, features and dependencies.
describe_unit() {
  local argument previous='' name='' suffix='' file parts=()
  for argument; do
    case $previous:$argument in
      --crate-name:*) name=$argument ;;
      --out-dir:*) directory=$argument ;;
      -C:extra-filename=*) suffix=${argument#*=} ;;
      --cfg:* | *:*.rs | -C:opt-level=* | -C:debug-assertions*) parts+=("$argument") ;;
      --extern:*)
        # A copy counts as its original.
        file=${argument#*=}
        [[ ! -f $file.origin ]] || file=$(<"$file.origin")
        file=${file##*/}
        parts+=("${file%.*}")
        ;;
    esac
    previous=$argument
  done

  stem=$name$suffix
  key=$(sha256sum <<<"${parts[*]}")
  key=${key:0:32}
}

# reuse_metadata ARG...: records a dependency's build, or succeeds if a recorded one has replaced its check.
reuse_metadata() {
  local directory stem key built
  describe_unit "$@"
  # A unit's directory is PACKAGE/HASH/out, and the record is relative to PACKAGE.
  local package=${directory%/*/out}

  if [[ " $* " == *" --emit=dep-info,metadata,link "* ]]; then
    echo "${directory#"$package/"}/$stem" >"$package/$key.unit"
    return 1
  fi

  [[ " $* " == *" --emit=dep-info,metadata "* && -f $package/$key.unit ]] || return 1
  built=$package/$(<"$package/$key.unit")
  cp "${built%/*}/lib${built##*/}.rmeta" "$directory/lib$stem.rmeta" 2>/dev/null &&
    cp "$built.d" "$directory/$stem.d" &&
    echo "lib${built##*/}.rmeta" >"$directory/lib$stem.rmeta.origin"
}
