#!/bin/sh
# Usage: discount.sh PRODUCT_URL
# Lowers a price by 10%. It sends no version, key or grant.
set -eu
send() { curl -q -sS --oauth2-bearer bot-token "$@"; }

# Under `exec --resume`, a command must leave out what an earlier attempt has done.
if grep -q '"outcome": *"done"' "$RINGFENCE_HISTORY_FILE"; then exit 0; fi

for _ in $(seq 20); do
  product=$(send --fail "$1")
  cents=$(($(echo "$product" | tr -dc 0-9) * 9 / 10))
  response=$(send -X PUT "$1" -H 'Content-Type: application/json' -d "{\"cents\":$cents}" -w ' %{http_code}')
  echo "$response"
  case $response in
    *' 200') exit 0 ;;
    *' 412') ;;
    *) break ;;
  esac
done
exit 1
