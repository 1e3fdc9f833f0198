# Drain one machine at a time: QUORUM tolerates one unavailable node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "dunlin.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dunlin.nodeLabels" . | nindent 6 }}
