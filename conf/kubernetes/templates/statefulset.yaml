{{- $name := include "dunlin.name" . }}
{{- $backup := .Values.backup }}
{{- $podNames := include "dunlin.hostNames" (list . (printf "$(POD).%s-nodes" $name)) }}
{{- $names := concat (splitList "," $podNames) (include "dunlin.hostNames" (list . $name) | splitList ",") .Values.tls.extraNames -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "dunlin.nodeLabels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # Start all pods together: the cluster bootstraps only once all seeds have responded. An update then does not wait
  # for a lower pod that is not ready, so scripts/scale.sh and restart-policy.yaml do.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "dunlin.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dunlin.nodeLabels" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: dunlin
        # A change of either restarts the pods.
        dunlin/config: {{ include "dunlin.config" . | sha256sum | quote }}
        dunlin/secrets-revision: {{ quote .Values.secrets.revision }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: false
      # Allows time to flush memtables to disk after SIGTERM. A node that stops remains a member.
      terminationGracePeriodSeconds: 300
      {{- include "dunlin.pod" . | nindent 6 }}
      {{- if $backup.archive }}
      # As process 1, the archiver would ignore SIGTERM.
      shareProcessNamespace: true
      {{- end }}
      {{- if .Values.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "dunlin.nodeLabels" . | nindent 18 }}
      {{- end }}
      {{- if .Values.racksFromZones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "dunlin.nodeLabels" . | nindent 14 }}
      {{- end }}
      {{- if .Values.tls.enabled }}
      initContainers:
        # Drivers connect to the pods' IP addresses, which are known only now. The CA that signs here is not trusted
        # between nodes, and no other container mounts its key.
        - name: certificate
          {{- include "dunlin.container" . | nindent 10 }}
          args:
            - certs
            - issue
            - $(POD)
            - --dir=/etc/dunlin/tls
            {{- range concat (list "$(POD_IP)" "127.0.0.1" "localhost") $names }}
            - {{ printf "--san=%s" . | quote }}
            {{- end }}
            # A reverse lookup of the pod's address may give a name below the clients' Service.
            - --san=*.{{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: tls, mountPath: /etc/dunlin/tls }
            - { name: client-ca, mountPath: /etc/dunlin/tls/ca.crt, subPath: ca.crt, readOnly: true }
            - { name: client-ca, mountPath: /etc/dunlin/tls/ca.key, subPath: ca.key, readOnly: true }
      {{- end }}
      containers:
        - name: dunlin
          {{- include "dunlin.container" . | nindent 10 }}
          args: [server, --config, /etc/dunlin/config/dunlin.toml]
          {{- with $backup.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: DUNLIN_NODE__NAME, value: $(POD) }
            - { name: DUNLIN_INTERNODE__ADDRESS, value: "$(POD):7000" }
            - { name: DUNLIN_ADMIN__NAMES, value: {{ join "," $names | quote }} }
            {{- if .Values.racksFromZones }}
            - name: DUNLIN_NODE__RACK
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            {{- if not (dig "node" "workers" 0 .Values.config) }}
            # Without this or a CPU limit, the number of workers would follow the size of the machine.
            - { name: DUNLIN_NODE__WORKERS, valueFrom: { resourceFieldRef: { resource: requests.cpu } } }
            {{- end }}
            {{- if .Values.tls.enabled }}
            - { name: DUNLIN_CLIENT__CERTIFICATE, value: /etc/dunlin/tls/$(POD).crt }
            - { name: DUNLIN_CLIENT__KEY, value: /etc/dunlin/tls/$(POD).key }
            {{- end }}
            # For the tools that run in this container.
            - { name: DUNLIN_ADMIN_TOKEN_FILE, value: /etc/dunlin/logins/admin-token }
            - { name: DUNLIN_PASSWORD_FILE, value: /etc/dunlin/logins/superuser }
            {{- if .Values.tls.enabled }}
            - { name: DUNLIN_TLS_CA, value: /etc/dunlin/client-ca.crt }
            - { name: DUNLIN_ADMIN_TLS_CA, value: /etc/dunlin/client-ca.crt }
            {{- end }}
            {{- if $backup.encryptionSecret }}
            - { name: DUNLIN_BACKUP_KEY_FILE, value: /etc/dunlin/backup/key }
            {{- end }}
          ports:
            - { name: http, containerPort: 9040 }
            - { name: text, containerPort: 9041 }
            - { name: cql, containerPort: 9042 }
            - { name: internode, containerPort: 7000, protocol: UDP }
            - { name: admin, containerPort: 7199 }
            - { name: metrics, containerPort: 9180 }
          # Allows time to replay a long commit log before the port responds.
          startupProbe:
            httpGet: { path: /health/live, port: metrics }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /health/live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The disks fill together, and clients must then still find the nodes, to read and to delete rows. The
          # clients' own port could ask the kubelet for a certificate, or have no connection left for it.
          readinessProbe:
            httpGet: { path: "/health/ready?exclude=disk_full", port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/dunlin }
            # A bulk load sorts here.
            - { name: temporary, mountPath: /var/tmp }
            - { name: config, mountPath: /etc/dunlin/config, readOnly: true }
            - { name: logins, mountPath: /etc/dunlin/logins, readOnly: true }
            # The Secret has the keys of all nodes, so only this pod's files are mounted.
            - { name: nodes, mountPath: /etc/dunlin/internode/ca.crt, subPath: ca.crt, readOnly: true }
            - { name: nodes, mountPath: /etc/dunlin/internode/node.crt, subPathExpr: $(POD).crt, readOnly: true }
            - { name: nodes, mountPath: /etc/dunlin/internode/node.key, subPathExpr: $(POD).key, readOnly: true }
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /etc/dunlin/tls, readOnly: true }
            - { name: client-ca, mountPath: /etc/dunlin/client-ca.crt, subPath: ca.crt, readOnly: true }
            {{- end }}
            {{- include "dunlin.backupMounts" . | nindent 12 }}
        {{- if $backup.archive }}
        - name: archive
          {{- include "dunlin.container" . | nindent 10 }}
          args: [backup, archive, --data-dir, /var/lib/dunlin, --to, {{ include "dunlin.backupStore" . | quote }}]
          {{- with $backup.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          {{- if $backup.encryptionSecret }}
          env:
            - { name: DUNLIN_BACKUP_KEY_FILE, value: /etc/dunlin/backup/key }
          {{- end }}
          resources: {{- toYaml $backup.archiveResources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/dunlin }
            {{- include "dunlin.backupMounts" . | nindent 12 }}
        {{- end }}
      volumes:
        - { name: temporary, emptyDir: {} }
        - { name: config, configMap: { name: {{ $name }} } }
        - { name: logins, secret: { secretName: {{ $name }}-logins, defaultMode: 0440 } }
        - { name: nodes, secret: { secretName: {{ $name }}-nodes, defaultMode: 0440 } }
        {{- if .Values.tls.enabled }}
        - { name: client-ca, secret: { secretName: {{ $name }}-client-ca, defaultMode: 0440 } }
        - { name: tls, emptyDir: { medium: Memory, sizeLimit: 1Mi } }
        {{- end }}
        {{- with $backup.claim }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- with $backup.encryptionSecret }}
        - { name: backup-key, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
