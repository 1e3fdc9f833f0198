#!/bin/sh
# Decommissions the nodes that a lower number of replicas would remove. Helm runs it before it changes the StatefulSet,
# and stops if it fails. It can be repeated after an interruption.
#
# NAME is the StatefulSet, SELECTOR selects it and its volume claims, and REPLICAS is the new number of pods.
set -eu

nodetool() {
  kubectl exec "$pod" --container dunlin -- nodetool "$@"
}

decommission() {
  if nodetool ready 2>&1 | grep -q 'not ready: left'; then
    # It was decommissioned by hand or by an interrupted run, and may still hold writes for other nodes.
    nodetool --format json hints | grep -q '"batches": *0' && nodetool hints wait
  else
    nodetool decommission --wait
  fi
}

# Claims, unlike pods, also show the nodes that are not running. One that is being deleted has been dealt with.
claims=$(kubectl get persistentvolumeclaims --selector "$SELECTOR" --output \
  'go-template={{range .items}}{{if not .metadata.deletionTimestamp}}{{.metadata.name}}{{"\n"}}{{end}}{{end}}')

for ordinal in $(echo "$claims" | sed 's/.*-//' | sort -rn); do
  [ "$ordinal" -ge "$REPLICAS" ] || break
  pod=$NAME-$ordinal
  # A claim that never got a volume has no data.
  phase=$(kubectl get persistentvolumeclaim "data-$pod" --output 'jsonpath={.status.phase}')
  if [ "$phase" != Pending ] && ! decommission; then
    echo "$pod was not decommissioned, so no pod is removed." >&2
    echo "If it is lost for good, run 'nodetool removenode $pod' in another pod, and delete the claim data-$pod." >&2
    exit 1
  fi
  # A later pod of this name must start empty. Kubernetes keeps the volume until this pod is gone.
  kubectl delete persistentvolumeclaim "data-$pod" --wait=false
done

# The admission policy accepts only this number.
kubectl annotate statefulsets --selector "$SELECTOR" --overwrite "dunlin/approved-replicas=$REPLICAS"
