# Names for all nodes, including those that are not ready: nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata: {{- include "dunlin.metadata" (list . "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dunlin.nodeLabels" . | nindent 4 }}
  ports:
    - { name: internode, port: 7000, protocol: UDP }
    - { name: admin, port: 7199 }
---
# For clients: resolves to the ready nodes. It has no address of its own, because some drivers verify a certificate
# against the address that they connect to.
apiVersion: v1
kind: Service
metadata: {{- include "dunlin.metadata" (list . "") | nindent 2 }}
spec:
  clusterIP: None
  selector: {{- include "dunlin.nodeLabels" . | nindent 4 }}
  ports:
    - { name: http, port: 9040, appProtocol: {{ ternary "https" "http" .Values.tls.enabled }} }
    - { name: text, port: 9041 }
    - { name: cql, port: 9042 }
