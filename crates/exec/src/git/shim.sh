# shellcheck shell=sh disable=SC2154
# Runs the program that has this file's name. A program that uses TLS first gets its CAs.
#
# `exec` defines these in front of this text. The prefix keeps them from replacing a variable that a hook inherits.
#   _rf_shims      the directory of this file
#   _rf_mirrored   the directory of programs that it mirrors
#   _rf_bundle     the CAs for a user who has chosen none, including the proxy's
#   _rf_include    the parameter that gives that bundle to the protected hosts
#   _rf_confined   `true` or `false`
_rf_name=${0##*/}

# Git has put the shims in front of PATH, where a search would find this file again.
_rf_restore_path() {
  _rf_rest=$PATH: PATH=
  while [ -n "$_rf_rest" ]; do
    case ${_rf_rest%%:*} in */"${_rf_shims##*/}") ;; *) PATH=$PATH${_rf_rest%%:*}: ;; esac
    _rf_rest=${_rf_rest#*:}
  done
  PATH=${PATH%:}
}

# The command can use another installation of git than `exec` has found, and versions must not be mixed.
_rf_callers_programs() {
  _rf_restore_path
  unset GIT_EXEC_PATH

  # A hook's shell can stand between that git and this process.
  pid=$PPID
  while read -r stat <"/proc/$pid/stat"; do
    case $stat in "$pid (git) "*) exec "/proc/$pid/exe" --exec-path ;; esac
    stat=${stat##*) ? }
    pid=${stat%% *}
  done
  exec git --exec-path
}

_rf_config() (
  unset GIT_CONFIG
  exec "$_rf_programs/git" config "$@" 2>/dev/null
)

# Prints the name of a copy of a CA file, to which the proxy's CA is added. Any host can redirect to a protected one.
_rf_with_proxy_ca() (
  PATH=$PATH:/usr/bin:/bin
  [ -r "$1" ] && new=$(mktemp "${_rf_shims%/*}/writable/ca.XXXXXX") || exit
  { cat <"$1" && echo && cat "$_rf_shims/proxy-ca.pem"; } >"$new" || exit

  # The checksum limits the copies to one for each content.
  copy=${new%.*}-$(cksum <"$new" | tr ' ' -).pem
  mv -f "$new" "$copy" && printf %s "$copy"
)

# Git prefers the variable to every setting, so the default that `exec` has put there must yield here.
_rf_choose_for_url() {
  [ -n "$_rf_own" ] || _rf_own=$(_rf_config --path --get-urlmatch http.sslCAInfo "$1") || _rf_own=$_rf_bundle
  export GIT_SSL_CAINFO="$_rf_own"
  case $_rf_own in "${_rf_shims%/*}"/*) return 0 ;; esac

  if _rf_copy=$(_rf_with_proxy_ca "$_rf_own" 2>/dev/null); then
    GIT_SSL_CAINFO=$_rf_copy
  elif "$_rf_confined" || _rf_config -f "$_rf_shims/trust" --get-urlmatch http.sslCAInfo "$1" >/dev/null; then
    # A confinement can hide the user's file, and a protected host does not need it.
    GIT_SSL_CAINFO=$_rf_bundle
  fi
}

# One process of Git LFS connects to several hosts, so it has to choose among the settings itself.
_rf_choose_for_lfs() {
  if [ -n "$_rf_own" ]; then
    GIT_SSL_CAINFO=$(_rf_with_proxy_ca "$_rf_own" 2>/dev/null) || GIT_SSL_CAINFO=$_rf_own
  elif _rf_config --get-regexp '^http\.(.*\.)?sslca(info|path)$' >/dev/null || [ -n "${GIT_SSL_CAPATH-}" ]; then
    unset GIT_SSL_CAINFO
    export GIT_CONFIG_PARAMETERS="${GIT_CONFIG_PARAMETERS:+$GIT_CONFIG_PARAMETERS }$_rf_include"
  fi
}

# `git maintenance start` is built in, and writes GIT_EXEC_PATH into a schedule that outlives this directory.
_rf_correct_schedule() (
  [ -f "$1" ] && grep -qs "/${_rf_shims##*/}/git[\"<]" "$1" && text=$(cat "$1") || exit 0
  while [ "${text#*"$_rf_shims"}" != "$text" ]; do text=${text%%"$_rf_shims"*}$_rf_programs${text#*"$_rf_shims"}; done
  printf '%s\n' "$text" >"$1"
)

if [ "$_rf_name" = ssh ]; then
  _rf_restore_path
  [ -z "${_rf_is_wrapped-}" ] || exec ssh "$@"
  # shellcheck source=wrapper.sh
  . "${_rf_shims%/*}/ssh.sh"
fi

# The programs that this one starts inherit the choice, as they would inherit GIT_EXEC_PATH.
if [ ! -d "${_rf_programs-}" ]; then
  _rf_programs=$(_rf_callers_programs 2>/dev/null </dev/null) && [ -d "$_rf_programs" ] || _rf_programs=$_rf_mirrored
  export _rf_programs
fi

case ${GIT_SSL_CAINFO-} in */git-default-ca.pem) _rf_own= ;; *) _rf_own=${GIT_SSL_CAINFO-} ;; esac
case $_rf_name in
  git-remote-http | git-remote-https) _rf_choose_for_url "${2-${1-}}" ;;
  git-lfs) _rf_choose_for_lfs ;;
  crontab)
    # Older versions of git send the table to standard input.
    [ $# != 0 ] || { set -- "${_rf_shims%/*}/writable/cron.$$" && cat >"$1"; } || exit
    _rf_correct_schedule "$1" ;;
  launchctl) _rf_correct_schedule "${3-}" ;;
  systemctl) _rf_correct_schedule "${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user/git-maintenance@.service" ;;
esac

[ ! -x "$_rf_programs/$_rf_name" ] || exec "$_rf_programs/$_rf_name" "$@"
_rf_restore_path
exec "$_rf_name" "$@"
