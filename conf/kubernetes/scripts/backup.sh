#!/bin/sh
# Backs up all nodes from one snapshot of the cluster, and then removes the old backups.
#
# NAME is the StatefulSet, REPLICAS its number of pods, STORE the backup location, and KEEP the number of backups to keep.
set -eu

backup=$(date -u +%Y-%m-%dT%H%M%SZ)
ordinals=$(seq 0 $((REPLICAS - 1)))

in_pod() {
  pod=$NAME-$1
  shift
  kubectl exec "$pod" --container dunlin -- "$@"
}

# A snapshot keeps disk space in use, so it is removed after a failure too.
clear_snapshots() {
  for ordinal in $ordinals; do in_pod "$ordinal" nodetool clearsnapshot "$backup" || true; done
}
trap clear_snapshots EXIT
trap 'exit 1' INT TERM

in_pod 0 nodetool snapshot --cluster --tag "$backup"
# The last of these fails if the backup is incomplete.
for ordinal in $ordinals; do in_pod "$ordinal" dunlin backup create "$backup" --to "$STORE"; done
in_pod 0 dunlin backup prune --keep "$KEEP" --from "$STORE"
