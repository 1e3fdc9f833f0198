{{/* The name of the StatefulSet, and the prefix of all other names. */}}
{{- define "dunlin.name" -}}
{{- $name := ternary .Release.Name (printf "%s-dunlin" .Release.Name) (contains "dunlin" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" $name) -}}
{{- fail (printf "%q must start with a letter, and have at most 45 letters, digits and hyphens: choose another release name" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The labels of all objects. They never change, because selectors use them. */}}
{{- define "dunlin.labels" -}}
app.kubernetes.io/name: dunlin
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The labels that select the nodes, but not the pods of jobs. */}}
{{- define "dunlin.nodeLabels" -}}
{{ include "dunlin.labels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{/* The metadata of an object. Takes the root context and the suffix of the name. */}}
{{- define "dunlin.metadata" -}}
{{- $root := first . -}}
name: {{ include "dunlin.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- include "dunlin.labels" $root | nindent 2 }}
{{- end -}}

{{/* The names by which a Service or pod resolves, separated by commas. Takes the root context and the short name. */}}
{{- define "dunlin.hostNames" -}}
{{- $root := first . -}}
{{- $qualified := printf "%s.%s" (last .) $root.Release.Namespace -}}
{{ last . }},{{ $qualified }},{{ $qualified }}.svc,{{ $qualified }}.svc.{{ $root.Values.clusterDomain }}
{{- end -}}

{{/* The backup location as the nodes see it; empty without backups. */}}
{{- define "dunlin.backupStore" -}}
{{- with .Values.backup -}}
{{- if and .url .claim -}}
{{- fail "set only one of backup.url and backup.claim" -}}
{{- else if and (or .archive .encryptionSecret .credentialsSecret) (not (or .url .claim)) -}}
{{- fail "backups have no location: set backup.url or backup.claim" -}}
{{- end -}}
{{- if .claim }}/mnt/backups{{ else }}{{ .url }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* The settings that all pods share. They meet the "restricted" Pod Security Standard. */}}
{{- define "dunlin.pod" -}}
# Service links would add DUNLIN_* variables, which the tools read as their own.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "dunlin.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end -}}

{{/* The settings of a container that runs Dunlin's image. */}}
{{- define "dunlin.container" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{ include "dunlin.containerSecurity" . }}
{{- end -}}

{{/* The mounts of a container that writes backups. */}}
{{- define "dunlin.backupMounts" -}}
{{- if .Values.backup.claim }}
- { name: backups, mountPath: /mnt/backups }
{{- end }}
{{- if .Values.backup.encryptionSecret }}
- { name: backup-key, mountPath: /etc/dunlin/backup, readOnly: true }
{{- end }}
{{- end -}}
