#!/usr/bin/env bash
# Tests the Helm chart on a Kubernetes cluster in Docker, for what the other tests replace: the kubelet, the images,
# DNS, volumes and the network policy. Needs Docker, kind, helm, kubectl, jq, openssl and age-keygen.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
export KUBECONFIG=$work/kubeconfig
finish() {
  if [ "$1" != 0 ]; then
    kubectl describe pods || true
    kubectl logs --selector app.kubernetes.io/name=dunlin --all-containers --prefix --tail 50 || true
  fi
  kind delete cluster --name dunlin
  rm -rf "$work"
}
trap 'finish $?' EXIT

docker/build.sh
kind create cluster --name dunlin --wait 5m --config - << END
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
  - { role: control-plane }
  - { role: worker, labels: { topology.kubernetes.io/zone: a } }
  - { role: worker, labels: { topology.kubernetes.io/zone: b } }
  - { role: worker, labels: { topology.kubernetes.io/zone: c } }
END
kind load docker-image --name dunlin dunlin:local

# kind has no ReadWriteMany volumes, so backups are tested with a cluster of one node.
kubectl apply -f - << END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: backups }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
END
kubectl create secret generic backup-key --from-literal "key=$(age-keygen)"

release() {
  helm upgrade --install "$1" conf/kubernetes --wait --timeout 10m --set onePodPerMachine=false \
    --set storage.size=1Gi,resources.requests.cpu=100m,resources.requests.memory=256Mi "${@:2}"
  kubectl rollout status "statefulset/$1" --timeout 10m
  kubectl exec "$1-0" -- nodetool --timeout 300 wait | grep 'no topology change'
}
# `kubectl exec` also exits with 0 if its connection is cut, so each result is confirmed by some output.
cql() { kubectl exec dunlin-0 -- dunlin shell "$1" --user admin --format tsv -e "$2"; }
members() { kubectl exec dunlin-0 -- nodetool --format json status | jq -r "[.nodes[] | select(.state == \"normal\") | .$1] | sort | join(\" \")"; }
secrets() { kubectl get secrets dunlin-ca dunlin-client-ca dunlin-logins --output 'jsonpath={.items[*].data}' | sha256sum; }
# Runs nodetool in a pod of its own, in the namespace $1, against the admin port of a node.
reaches_admin_port() {
  kubectl run "probe-$RANDOM" --namespace "$1" --image dunlin:local --restart Never --attach --rm --quiet \
    -- nodetool --host dunlin-single-0.dunlin-single-nodes.default.svc.cluster.local ready
}

release dunlin
test "$(members rack)" = "a b c"
before=$(secrets)
cql dunlin "CONSISTENCY ALL; INSERT INTO dunlin.kv (key, value) VALUES ('alice', 'apples')"
for host in dunlin.default.svc.cluster.local dunlin-1.dunlin-nodes "$(kubectl get pod dunlin-2 --output 'jsonpath={.status.podIP}')"; do
  cql "$host" "SELECT value FROM dunlin.kv" | grep apples
done

release dunlin --set replicas=4
test "$(members name)" = "dunlin-0 dunlin-1 dunlin-2 dunlin-3"
if kubectl scale statefulset dunlin --replicas 3; then exit 1; fi
release dunlin --set replicas=3
kubectl wait --for delete pod/dunlin-3 persistentvolumeclaim/data-dunlin-3 --timeout 5m
test "$(members name)" = "dunlin-0 dunlin-1 dunlin-2"

host_ids=$(members host_id)
test -n "$host_ids"
release dunlin --set secrets.revision=2
test "$(members host_id)" = "$host_ids"
test "$(secrets)" = "$before"
cql dunlin "CONSISTENCY ALL; SELECT value FROM dunlin.kv" | grep apples

release dunlin-single --set replicas=1,tls.enabled=false,backup.claim=backups,backup.encryptionSecret=backup-key,backup.archive=true \
  --set-json 'networkPolicy.admin=[{"podSelector": {}}]'
kubectl create job backup --from cronjob/dunlin-single-backup
kubectl wait job/backup --for condition=complete --timeout 5m
reaches_admin_port default
if reaches_admin_port kube-public; then exit 1; fi
echo "the chart works on kind"
