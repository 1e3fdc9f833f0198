#!/bin/sh
# Decommissions the nodes that a lower number of replicas would remove, and checks that the others can be restarted.
# Helm runs it before it changes the StatefulSet, and stops if it fails. It can be repeated after an interruption.
#
# NAME is the StatefulSet, SELECTOR selects it and its volume claims, and REPLICAS is the new number of pods.
set -eu

nodetool() {
  kubectl exec "$pod" --container dunlin -- nodetool "$@"
}

has_left() {
  nodetool ready 2>&1 | grep -q 'not ready: left'
}

# `kubectl exec` also exits with 0 if its connection is cut, so only the node's own words count as proof.
decommission() {
  # It may have been decommissioned by hand, or by an interrupted run.
  has_left || nodetool decommission --wait || return
  # A node that has left may still hold batches and writes for other nodes. The replay of a batch stores hints.
  has_left &&
    nodetool --format json hints | grep -q '"batches": *0' &&
    nodetool hints wait | grep 'waited for'
}

# Kubernetes restarts the pods from the highest number down. It waits for each, but does not look at the lower ones.
check_restarts() {
  running=
  for ordinal in $(seq $((REPLICAS - 1)) -1 0); do
    pod=$NAME-$ordinal
    state=$(kubectl get pod "$pod" --ignore-not-found --output \
      'jsonpath={.metadata.deletionTimestamp}{.status.conditions[?(@.type=="Ready")].status}')
    if [ "$state" = True ]; then
      running=$pod
    elif [ -n "$running" ]; then
      exemption=$(kubectl get pod "$pod" --ignore-not-found --output 'jsonpath={.metadata.annotations.dunlin/may-be-down}')
      [ "$exemption" != true ] || continue
      echo "$pod is not ready, and an upgrade could stop $running too. Repeat the command when $pod is ready." >&2
      echo "If it needs this upgrade, run 'kubectl annotate pod $pod dunlin/may-be-down=true', upgrade, and delete the pod." >&2
      exit 1
    fi
  done
}

# Claims, unlike pods, also show the nodes that are not running. One that is being deleted has been dealt with.
claims=$(kubectl get persistentvolumeclaims --selector "$SELECTOR" --output \
  'go-template={{range .items}}{{if not .metadata.deletionTimestamp}}{{.metadata.name}}{{"\n"}}{{end}}{{end}}')

check_restarts
for surplus in $(echo "$claims" | sed 's/.*-//' | sort -rn); do
  [ "$surplus" -ge "$REPLICAS" ] || break
  pod=$NAME-$surplus
  # A claim that never got a volume has no data.
  phase=$(kubectl get persistentvolumeclaim "data-$pod" --output 'jsonpath={.status.phase}')
  if [ "$phase" != Pending ] && ! decommission; then
    echo "$pod did not confirm that it has left and handed over its data, so no pod is removed." >&2
    echo "If it is still leaving, or the connection to it was cut, repeat the command." >&2
    echo "If it is lost for good, run 'nodetool removenode $pod' in another pod, and delete the claim data-$pod." >&2
    exit 1
  fi
  # A later pod of this name must start empty. Kubernetes keeps the volume until this pod is gone.
  kubectl delete persistentvolumeclaim "data-$pod" --wait=false
  # A decommission can take hours.
  check_restarts
done

# The admission policy accepts only this number.
kubectl annotate statefulsets --selector "$SELECTOR" --overwrite "dunlin/approved-replicas=$REPLICAS"
