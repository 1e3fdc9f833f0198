{{/* The configuration that all nodes share. What differs between them is in their environment. */}}
{{- define "dunlin.config" -}}
{{- $name := include "dunlin.name" . -}}
{{- $tls := .Values.tls.enabled -}}

{{- /* Each seed has its own name. With a shared one, a node that resolves it first would find only itself. */ -}}
{{- $seeds := list -}}
{{- range until (int (min 3 .Values.replicas)) -}}
{{- $seeds = append $seeds (printf "%s-%d.%s-nodes:7000" $name . $name) -}}
{{- end -}}
{{- $defaults := dict "cluster" (dict "name" $name "seeds" $seeds "default_replication_factor" (len $seeds)) -}}

{{- $fixed := dict
  "node" (dict "data_dir" "/var/lib/dunlin")
  "internode" (dict
    "ca" "/etc/dunlin/internode/ca.crt"
    "certificate" "/etc/dunlin/internode/node.crt"
    "key" "/etc/dunlin/internode/node.key")
  "client" (dict
    "address" "0.0.0.0:9041"
    "tls" $tls
    "allow_plaintext" (not $tls)
    "superuser_file" "/etc/dunlin/logins/superuser")
  "admin" (dict "address" "0.0.0.0:7199" "tls" $tls "token_file" "/etc/dunlin/logins/admin-token")
  "metrics" (dict "address" "0.0.0.0:9180")
  "storage" (dict "archive" .Values.backup.archive) -}}
{{- if not $tls }}{{ $_ := set $fixed.admin "allow_plaintext" true }}{{ end -}}
{{- /* The environment replaces this invalid rack. A pod that is not told its zone thus fails to start. */ -}}
{{- if .Values.racksFromZones }}{{ $_ := set $fixed.node "rack" "" }}{{ end -}}

{{- $assumed := list "node.name" "internode.address" "internode.worker_port" "client.http_port" "client.cql_port" "client.certificate" "client.key" "admin.names" -}}
{{- range $section, $keys := .Values.config -}}
{{- range $key, $_ := $keys -}}
{{- if or (hasKey (get $fixed $section | default dict) $key) (has (printf "%s.%s" $section $key) $assumed) -}}
{{- fail (printf "config.%s.%s is set by the chart: see values.yaml for the values that change it" $section $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* toToml would write whole numbers as floats. JSON's strings, numbers and lists are valid TOML. */ -}}
{{- range $section, $keys := mergeOverwrite $defaults (deepCopy .Values.config) $fixed }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{ end -}}
{{- end -}}
