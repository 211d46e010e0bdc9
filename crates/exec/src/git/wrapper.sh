# shellcheck shell=sh disable=SC2154
# Runs the SSH command that git would have chosen, and warns of a push to a protected host.
# `exec` puts the values of `protected` and `ssh` in front of this text.

# The shim for `ssh` loads this file once git has chosen a command, unless that command has already passed here.
[ "${0##*/}" != ssh ] || ssh=ssh
export _rf_is_wrapped=1

# Unlike git, Git LFS prefers GIT_SSH, which names this wrapper, to the setting.
case "$ssh $*" in "'ssh' "*git-lfs-*) ssh=$(git config core.sshCommand || echo ssh) ;; esac

case "$*" in *receive-pack*)
  names=$(sh -c "$ssh -G \"\$@\"" ssh "$@" </dev/null 2>/dev/null | sed -n 's/^host\(name\)\{0,1\} //p')
  for name in $names; do
    case " $protected " in *" $name "*)
      echo "ringfence: warning: this push to $name is not protected, because it uses SSH; push to the HTTPS URL instead" >&2
      break
    esac
  done
esac
exec sh -c "$ssh \"\$@\"" ssh "$@"
