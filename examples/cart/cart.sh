#!/usr/bin/env bash
# Changes a shopping cart, and counts the changes: `bash cart.sh NODE LEVEL CART PATCH...`. See README.md.
set -eu
for patch in "${@:4}"; do
  curl -sS --fail-with-body -X PATCH "http://$1/v1/dunlin/docs/$3?consistency=$2" --data-raw "$patch"
  curl -sS --fail-with-body -X PATCH "http://$1/v1/dunlin/counts/$3?consistency=$2" --data-raw 1
done
