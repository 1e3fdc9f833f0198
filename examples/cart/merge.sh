#!/usr/bin/env bash
# Adds items to a cart that is one value, and merges its siblings: `bash merge.sh URL ITEM...`. See README.md.
set -euo pipefail
for item in "${@:2}"; do
  row=$(curl -sS -H 'Accept: application/json' "$1")
  update=$(jq -rc --arg item "$item" '.context // error(.detail), ([.values[] | fromjson[]] + [$item] | unique)' <<< "$row")
  { read -r context; read -r cart; } <<< "$update"
  curl -sS --fail-with-body -X PUT -H "Dunlin-Context: $context" --data-binary "$cart" "$1"
done
