apiVersion: apps/v1
kind: StatefulSet
metadata: { name: dunlin }
spec:
  replicas: 3
  serviceName: dunlin-nodes
  # Start all pods together: the cluster bootstraps only once all seeds have responded.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector: {}
  template:
    spec:
      automountServiceAccountToken: false
      # Service links for the Service dunlin would add DUNLIN_* variables, which clash with configuration overrides.
      enableServiceLinks: false
      # Allows time to flush memtables to disk after SIGTERM.
      terminationGracePeriodSeconds: 300
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app.kubernetes.io/name: dunlin } }
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: { matchLabels: { app.kubernetes.io/name: dunlin } }
      containers:
        - name: dunlin
          image: dunlin
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: DUNLIN_NODE__NAME, value: $(POD) }
            - { name: DUNLIN_INTERNODE__ADDRESS, value: "$(POD):7000" }
            - { name: DUNLIN_INTERNODE__CERTIFICATE, value: /etc/dunlin/secret/$(POD).crt }
            - { name: DUNLIN_INTERNODE__KEY, value: /etc/dunlin/secret/$(POD).key }
            # One worker for each requested core. A node rejects more than 32, so write a number here if you request
            # more. Without this or a CPU limit, the number would follow the size of the machine. A network policy must
            # allow UDP ports 7000 and 11000 to 11030 between the pods.
            - { name: DUNLIN_NODE__WORKERS, valueFrom: { resourceFieldRef: { resource: requests.cpu } } }
            # For nodetool and the shell in this container.
            - { name: DUNLIN_ADMIN_TOKEN_FILE, value: /etc/dunlin/secret/admin-token }
            - { name: DUNLIN_PASSWORD_FILE, value: /etc/dunlin/secret/superuser }
          ports:
            - { name: text, containerPort: 9041 }
            - { name: cql, containerPort: 9042 }
            - { name: internode, containerPort: 7000, protocol: UDP }
            - { name: admin, containerPort: 7199 }
          # Allows time to replay a long commit log before the admin port responds.
          startupProbe:
            httpGet: { path: /health/live, port: admin }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /health/live, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health/ready, port: admin }
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop: { exec: { command: [/usr/bin/nodetool, drain] } }
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/dunlin }
            - { name: configuration, mountPath: /etc/dunlin/dunlin.toml, subPath: dunlin.toml }
            # Mounted as a directory, so that certificates can be renewed without a restart: `nodetool reloadssl`.
            - { name: secret, mountPath: /etc/dunlin/secret }
      volumes:
        - name: configuration
          configMap: { name: dunlin }
        - name: secret
          secret: { secretName: dunlin, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 100Gi } }
