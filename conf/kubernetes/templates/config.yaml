apiVersion: v1
kind: ConfigMap
metadata: {{- include "dunlin.metadata" (list . "") | nindent 2 }}
data:
  dunlin.toml: | {{- include "dunlin.config" . | trim | nindent 4 }}
