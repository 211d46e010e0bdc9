#!/bin/sh
# Usage: reprice.sh ROUNDS FIRST_READ_URL WRITE_URL DIRECT_READ_URL
# Lowers a price by 10% in each round. It sends no position, version, key or grant.
set -eu
send() { curl -q -sS --oauth2-bearer bot-token "$@"; }

for _ in $(seq "$1"); do
  for url in "$2" "$4"; do
    cents=$(($(send --fail "$url" | tr -dc 0-9) * 9 / 10))
    response=$(send -X PUT "$3" -H 'Content-Type: application/json' -d "{\"cents\":$cents}" -w ' %{http_code}')
    echo "Written: ${response##* } $response"
    case $response in *' 200') continue 2 ;; esac
  done
  exit 1
done
