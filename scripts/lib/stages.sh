# shellcheck shell=bash
# Stages whose failure does not stop the later ones. Source it from the repository root, after env.sh.

stage_results=() failed_stages=()

# A test runner handles Ctrl-C itself, so the next stage would start.
trap 'exit 130' INT

# stage NAME COMMAND...: `set -e` does not apply inside a function that runs as the command.
stage() {
  local started=$SECONDS result=passed
  step "$1"
  if ! "${@:2}"; then
    result=FAILED
    failed_stages+=("$1;")
  fi
  stage_results+=("$(printf '%s %5d s  %s' "$result" $((SECONDS - started)) "$1")")
}

# Prints each stage's result, and exits if one has failed.
report_stages() {
  step "summary of ${0##*/}"
  printf '%s\n' "${stage_results[@]}"
  ((${#failed_stages[@]} == 0)) || die "failed: ${failed_stages[*]}"
}
