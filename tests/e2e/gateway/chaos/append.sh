#!/usr/bin/env bash
# The SSH command: append.sh PORT KEY. It writes to the ledger through a proxy, which can hold it before or after its effect.
port=$1 body="{\"key\": \"$2\"}"

append() {
  local response
  exec 3<>"/dev/tcp/127.0.0.1/$port"
  printf '%s\r\n' "POST /ledger/ssh HTTP/1.1" "Content-Length: ${#body}" \
    "Ringfence-Operation: $RINGFENCE_OPERATION" "Ringfence-Fence: $RINGFENCE_FENCE" "" >&3
  printf %s "$body" >&3
  # Any exit status would claim to know the outcome.
  read -r -d '}' response <&3 || kill -KILL "$BASHPID"
  [[ $response == "HTTP/1.1 201"* ]]
}

# About half of the commands outlive their lease and their timeout.
[[ $2 == [0-7]* ]] && trap '' TERM
echo started
if [[ -e detach ]]; then
  append >/dev/null 2>&1 &
else
  append
fi
