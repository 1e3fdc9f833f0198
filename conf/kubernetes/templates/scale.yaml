{{- /*
The job runs before every change of the release, and decides from the live cluster what to do. A decision made here
would be wrong in a rollback, which reuses the manifests of an earlier revision.
*/ -}}
{{- $hook := dict
  "helm.sh/hook" "pre-install,pre-upgrade,pre-rollback"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $rules := list
  (dict "apiGroups" (list "") "resources" (list "pods") "verbs" (list "get"))
  (dict "apiGroups" (list "") "resources" (list "pods/exec") "verbs" (list "get" "create"))
  (dict "apiGroups" (list "") "resources" (list "persistentvolumeclaims") "verbs" (list "get" "list" "delete"))
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "verbs" (list "list"))
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list (include "dunlin.name" .)) "verbs" (list "get" "patch")) }}
{{- include "dunlin.jobAccount" (dict "root" . "job" "scale" "rules" $rules "annotations" $hook) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "dunlin.metadata" (list . "-scale") | nindent 2 }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
    helm.sh/hook-weight: "1"
spec:
  backoffLimit: 0
  template:
    {{- $selector := printf "app.kubernetes.io/name=dunlin,app.kubernetes.io/instance=%s,app.kubernetes.io/component=node" .Release.Name }}
    {{- include "dunlin.jobPod" (dict "root" . "job" "scale" "env" (dict "SELECTOR" $selector)) | nindent 4 }}
