# Adds items to a shopping cart: `bash cart.sh URL ITEM...`. See ../README.md.
set -euo pipefail
merge='[.values[] | fromjson[]] + [$item] | unique'
for item in "${@:2}"; do
  row=$(curl -sS -H 'Accept: application/json' "$1")
  update=$(jq -rc --arg item "$item" ".context // error(.detail), ($merge)" <<< "$row")
  { read -r context; read -r cart; } <<< "$update"
  curl -sS --fail-with-body -X PUT -H "Dunlin-Context: $context" --data-binary "$cart" "$1"
done
