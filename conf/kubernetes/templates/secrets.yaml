{{- /* Each value is taken from the existing Secret, and generated only if there is none. */ -}}
{{- if .Values.secrets.create }}
{{- $name := include "dunlin.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $secrets := dict }}

{{- range $suffix := list "ca" "client-ca" "logins" }}
  {{- $data := (lookup "v1" "Secret" $namespace (printf "%s-%s" $name $suffix)).data }}
  {{- if $data }}
  {{- else if lookup "apps/v1" "StatefulSet" $namespace $name }}
    {{- fail (printf "the Secret %s-%s is missing, and a new one would not match the running nodes: restore it" $name $suffix) }}
  {{- else if eq $suffix "logins" }}
    {{- $data = dict "superuser" (randAlphaNum 40 | b64enc) "admin-token" (randAlphaNum 40 | b64enc) }}
  {{- else }}
    {{- $ca := genCA (printf "%s-%s" $name $suffix) 3650 }}
    {{- $data = dict "ca.crt" (b64enc $ca.Cert) "ca.key" (b64enc $ca.Key) }}
  {{- end }}
  {{- $_ := set $secrets $suffix $data }}
{{- end }}

{{- $revision := toString .Values.secrets.revision }}
{{- $earlier := lookup "v1" "Secret" $namespace (printf "%s-nodes" $name) }}
{{- $kept := ternary ($earlier.data | default dict) dict (eq $revision (dig "metadata" "annotations" "dunlin/revision" "" $earlier)) }}
{{- $ca := buildCustomCert (get $secrets.ca "ca.crt") (get $secrets.ca "ca.key") }}
{{- $nodes := pick $secrets.ca "ca.crt" }}
{{- range until (int .Values.replicas) }}
  {{- $pod := printf "%s-%d" $name . }}
  {{- $files := pick $kept (printf "%s.crt" $pod) (printf "%s.key" $pod) }}
  {{- if ne (len $files) 2 }}
    {{- $issued := genSignedCert $pod nil (list $pod) 730 $ca }}
    {{- $files = dict (printf "%s.crt" $pod) (b64enc $issued.Cert) (printf "%s.key" $pod) (b64enc $issued.Key) }}
  {{- end }}
  {{- $nodes = merge $nodes $files }}
{{- end }}
{{- $_ := set $secrets "nodes" $nodes }}

{{- range $suffix, $data := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "dunlin.metadata" (list $ (printf "-%s" $suffix)) | nindent 2 }}
  annotations:
    # Like the volumes, the Secrets outlast `helm uninstall`.
    helm.sh/resource-policy: keep
    dunlin/revision: {{ quote $revision }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
---
# The certificate that clients trust, without its key, for the pods of applications to mount.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "dunlin.metadata" (list . "-client-ca") | nindent 2 }}
data:
  ca.crt: {{ get (get $secrets "client-ca") "ca.crt" | b64dec | quote }}
{{- end }}
