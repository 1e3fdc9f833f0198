{{- if .Values.scalingPolicy }}
{{- $name := include "dunlin.name" . }}
{{- $policy := printf "%s.%s.scaling" $name .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "dunlin.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $name }}]
  validations:
    # scripts/scale.sh sets the annotation.
    - expression: >-
        object.spec.?replicas.orValue(0) == oldObject.spec.?replicas.orValue(0) ||
        string(object.spec.?replicas.orValue(0)) == oldObject.metadata.?annotations[?'dunlin/approved-replicas'].orValue('')
      message: >-
        change the value `replicas` with `helm upgrade`, which issues the certificates of new nodes and decommissions
        surplus ones
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "dunlin.labels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
