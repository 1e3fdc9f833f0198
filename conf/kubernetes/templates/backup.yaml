{{- with $store := include "dunlin.backupStore" . }}
{{- $pods := list }}
{{- range until (int $.Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" (include "dunlin.name" $) .) }}
{{- end }}
{{- $rules := list
  (dict "apiGroups" (list "") "resources" (list "pods") "resourceNames" $pods "verbs" (list "get"))
  (dict "apiGroups" (list "") "resources" (list "pods/exec") "resourceNames" $pods "verbs" (list "get" "create")) }}
{{- include "dunlin.jobAccount" (dict "root" $ "job" "backup" "rules" $rules) }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "dunlin.metadata" (list $ "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $.Values.backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A later run could not start while this one hangs, and it reuses what this one has uploaded.
      activeDeadlineSeconds: 86400
      template:
        {{- $env := dict "STORE" $store "KEEP" $.Values.backup.keep }}
        {{- include "dunlin.jobPod" (dict "root" $ "job" "backup" "env" $env) | nindent 8 }}
{{- end }}
