#!/bin/sh
# Backs up all nodes from one snapshot of the cluster, and then removes the old backups.
#
# NAME is the StatefulSet, REPLICAS its number of pods, STORE the backup location, and KEEP the number of backups to keep.
set -eu

backup=$(date -u +%Y-%m-%dT%H%M%SZ)
ordinals=$(seq 0 $((REPLICAS - 1)))

# in_pod ORDINAL COUNT PATTERN COMMAND...: runs a command, which must succeed and print COUNT lines that match PATTERN.
# `kubectl exec` also exits with 0 if its connection is cut, so only the output shows that the command has finished.
in_pod() {
  pod=$NAME-$1 count=$2 pattern=$3 status=0
  shift 3
  output=$(kubectl exec "$pod" --container dunlin -- "$@") || status=$?
  printf '%s\n' "$output"
  if [ "$status" != 0 ] || [ "$(printf '%s\n' "$output" | grep -c "$pattern")" -lt "$count" ]; then
    echo "$pod did not confirm that '$*' has succeeded." >&2
    return 1
  fi
}

clear_snapshot() {
  in_pod "$1" 1 cleared nodetool --format json clearsnapshot "$backup"
}

# A snapshot keeps disk space in use, so it is removed after a failure too.
clear_snapshots() {
  for ordinal in $ordinals; do clear_snapshot "$ordinal" || clear_snapshot "$ordinal" || true; done
}
trap clear_snapshots EXIT
trap 'exit 1' INT TERM

in_pod 0 "$REPLICAS" ': taken$' nodetool snapshot --cluster --tag "$backup"
for ordinal in $ordinals; do
  # The last part must complete the backup.
  if [ "$ordinal" = $((REPLICAS - 1)) ]; then state='complete$'; else state=; fi
  in_pod "$ordinal" 1 "^backup $backup is $state" dunlin backup create "$backup" --to "$STORE"
done
in_pod 0 1 '^deleted .* unreferenced' dunlin backup prune --keep "$KEEP" --from "$STORE"
