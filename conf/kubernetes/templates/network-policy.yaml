{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "dunlin.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "dunlin.nodeLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "dunlin.nodeLabels" . | nindent 14 }}
      ports:
        - { protocol: UDP, port: 7000 }
        - { protocol: UDP, port: 11000, endPort: 11030 }
        # For the shell, `nodetool --all` and restores, when they run in a node's pod.
        - { protocol: TCP, port: 9041, endPort: 9042 }
        - { protocol: TCP, port: 7199 }
    {{- range $peers, $ports := dict "clients" (list 9040 9041 9042) "metrics" (list 9180) "admin" (list 7199) }}
    {{- /* A rule without peers would admit everyone. */}}
    {{- with get $.Values.networkPolicy $peers }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        {{- range $ports }}
        - { protocol: TCP, port: {{ . }} }
        {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
