{{- /*
Holds a rolling update while a pod is not ready. The job can check that only before an upgrade, and no disruption budget
applies to the StatefulSet controller, which repeats a rejected deletion by itself.

Both objects outlast `helm uninstall`, and do nothing without the StatefulSet. Once the last such policy is deleted, the
API server of Kubernetes 1.34 no longer sees changes of StatefulSets, and a new policy has no effect until it restarts.
*/ -}}
{{- if .Values.scalingPolicy }}
{{- $name := include "dunlin.name" . }}
{{- $policy := printf "%s.%s.restarts" $name .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "dunlin.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  paramKind: { apiVersion: apps/v1, kind: StatefulSet }
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    objectSelector:
      matchLabels: {{- include "dunlin.nodeLabels" . | nindent 8 }}
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }
  matchConditions:
    # The controller has the second name if it has no service account of its own.
    - name: by-the-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: ready-pod
      expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
  validations:
    - expression: >-
        has(params.metadata.deletionTimestamp) ||
        !oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid) ||
        params.status.?readyReplicas.orValue(0) >= params.spec.replicas
      message: another node is not ready, so the update waits for it; if that pod needs the update, delete it
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "dunlin.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  policyName: {{ $policy }}
  paramRef: { name: {{ $name }}, namespace: {{ quote .Release.Namespace }}, parameterNotFoundAction: Allow }
  validationActions: [Deny]
{{- end }}
