{{/*
The service account of a job, with its permissions. Takes `root`, `job` (the name of a script), `rules`, and optionally
`annotations`.
*/}}
{{- define "dunlin.jobAccount" -}}
{{- $name := printf "%s-%s" (include "dunlin.name" .root) .job -}}
{{- $metadata := include "dunlin.metadata" (list .root (printf "-%s" .job)) | fromYaml -}}
{{- with .annotations }}{{ $_ := set $metadata "annotations" . }}{{ end -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- toYaml $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- toYaml $metadata | nindent 2 }}
rules: {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .root.Release.Namespace | quote }} }
{{- end -}}

{{/* The pod template of a job that runs scripts/JOB.sh. Takes `root`, `job`, and `env` (the script's variables). */}}
{{- define "dunlin.jobPod" -}}
metadata:
  labels:
    {{- include "dunlin.labels" .root | nindent 4 }}
    app.kubernetes.io/component: {{ .job }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "dunlin.name" .root }}-{{ .job }}
  {{- include "dunlin.pod" .root | nindent 2 }}
  containers:
    - name: {{ .job }}
      image: {{ .root.Values.kubectlImage | quote }}
      {{- include "dunlin.containerSecurity" . | nindent 6 }}
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 256Mi }
      env:
        - { name: NAME, value: {{ include "dunlin.name" .root }} }
        - { name: REPLICAS, value: {{ .root.Values.replicas | quote }} }
        {{- range $name, $value := .env }}
        - { name: {{ $name }}, value: {{ quote $value }} }
        {{- end }}
      command:
        - /bin/sh
        - -c
        {{- /* Kubernetes expands $(NAME) in a command, and turns $$ into $. */}}
        - | {{- .root.Files.Get (printf "scripts/%s.sh" .job) | replace "$(" "$$(" | trim | nindent 10 }}
{{- end -}}
