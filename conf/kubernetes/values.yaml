# Values of the chart, with their defaults. docs/operating/kubernetes.md explains how to operate the cluster.

# Number of nodes. Change it only with Helm, which decommissions the surplus nodes before their pods are removed.
replicas: 3

image:
  # docker/build.sh builds dunlin:local. Push it to a registry of your own.
  repository: dunlin
  tag: local
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# An image with sh and kubectl, for the jobs that scale down and back up.
kubectlImage: alpine/kubectl:1.35.4

# Spreads the pods over the zones, and makes each pod's zone its rack. Needs Kubernetes 1.35, and the label
# topology.kubernetes.io/zone on the machines. If false, all nodes are in one rack.
racksFromZones: true
# Keeps the pods on different machines. Turn it off only for a trial.
onePodPerMachine: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# A node runs one worker for each requested core. It rejects more than 32, so set config.node.workers if you request
# more. Its caches and buffers follow the memory limit.
resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }

# Each node's volume. Kubernetes does not let an upgrade change these.
storage:
  size: 100Gi
  # Empty: the default class.
  className: ""

# Keys of conf/dunlin.toml, by section. Names, addresses and paths are set by the chart.
config: {}

# DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

tls:
  # Enables TLS on the client ports and the admin port. Internode traffic always uses it. If false, passwords and the
  # admin token cross the network in plain text.
  enabled: true
  # Further host names or IP addresses by which clients reach the nodes.
  extraNames: []

secrets:
  # Creates the certificates, the superuser's password and the admin token once, and keeps them in later upgrades.
  # Tools that run `helm template`, such as Argo CD, cannot read the earlier ones: set this to false there, and create
  # the Secrets yourself.
  create: true
  # Raise this to renew the nodes' certificates, or after you have changed a Secret. The pods restart one at a time.
  revision: 1

# Rejects a change of the number of pods that bypasses Helm, such as `kubectl scale`, and holds a rolling update while
# a pod is not ready. These are two ValidatingAdmissionPolicies, which only an administrator of the Kubernetes cluster may install.
scalingPolicy: true

networkPolicy:
  enabled: true
  # Who may connect, as lists of NetworkPolicy peers. An empty list admits nobody.
  clients:
    - podSelector: {}
  metrics:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
  admin: []

podMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  interval: 15s
  # Labels by which your Prometheus selects its PodMonitors.
  labels: {}

backup:
  # Set one of these to enable backups: s3://BUCKET/PREFIX, or the name of a ReadWriteMany volume claim.
  url: ""
  claim: ""
  # A Secret with the variables for S3: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT.
  credentialsSecret: ""
  # A Secret whose entry `key`, from `age-keygen`, encrypts the backups. Empty: they are not encrypted.
  encryptionSecret: ""
  # In UTC.
  schedule: "0 2 * * *"
  # Number of complete backups to keep.
  keep: 14
  # Also archives the commit log, from a second container in each pod, for a restore to a point in time.
  archive: false
  archiveResources:
    requests: { cpu: 50m, memory: 128Mi }
