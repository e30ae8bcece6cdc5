# The guide is docs/operations/kubernetes.md. Objects have fixed names, so install one release per namespace.

image:
  repository: registry.example.com/holdfast  # build it from deploy/Containerfile
  tag: ""  # default: the chart's appVersion
  pullPolicy: ""  # Always, IfNotPresent or Never; default: that of Kubernetes
imagePullSecrets: []

# The cluster's name, which is stored in the volumes and cannot change.
clusterId: holdfast
# The number of pods. Before you lower it, drain and remove the nodes of the last pods.
replicas: 3
# Nodes per pod. With `auto`, a new volume gets one for each 1.5 GiB of the memory limit, as far as the machine has
# cores. Request a CPU for each.
processes: auto
# There is no CPU limit, because throttling delays heartbeats. About half of the memory limit is for keys.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
# Kubernetes does not let an upgrade change these. The guide shows how to enlarge the volumes.
storage:
  size: 10Gi
  className: ""  # default: the default storage class
# Further settings of the nodes, such as {name: HOLDFAST_LOG_LEVEL, value: debug}.
extraEnv: []
# Set this if pods have IPv6 addresses.
ipv6: false
priorityClassName: ""
# `required` gives each pod its own machine. `preferred` also runs on a single machine, whose loss then stops the cluster.
separateMachines: required
# Its nodeAffinity applies to all pods of the chart, and the rest only to the nodes' pods.
affinity: {}
# The account of the nodes, workers and backups, for example for a cloud identity. Its token is not mounted.
serviceAccount:
  create: false
  name: ""  # default: `holdfast` if it is created, and otherwise the namespace's default account
  annotations: {}
# The next five apply to all pods of the chart. A service mesh's sidecar can keep the Jobs from ending, so opt out here.
podAnnotations: {}
podLabels: {}
userId: 10001  # also the group; `platform` leaves both to the platform, as OpenShift requires
nodeSelector: {}
tolerations: []

zones:
  # Requires an even spread over zones, and tells each node its zone. Adds a ClusterRole that may get Node objects.
  enabled: false
  topologyKey: topology.kubernetes.io/zone

tls:
  # Both secrets have the keys ca.crt, tls.crt and tls.key. Only the bootstrap uses the certificate of `admin`.
  secretName: holdfast-tls
  adminSecretName: holdfast-admin
  # A ConfigMap with the trusted CAs, which all pods and monitors then use instead of their secret's ca.crt.
  # It is required with cert-manager, whose CA is renewed.
  caBundle: {configMapName: "", key: ca.crt}
  certManager:
    # Lets cert-manager fill both secrets. Anyone who can use the issuer can become an administrator of Holdfast.
    enabled: false
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}
    extraDnsNames: []

bootstrap:
  # Turn this off to restore a backup. If you deploy from Git, turn it off after the first installation.
  enabled: true

roll:
  # How long a rolling restart waits for one pod before it gives up.
  waitSeconds: 900
  # How long a pod must have been ready before the next one is stopped.
  minReadySeconds: 10

# These objects need the Prometheus Operator.
monitoring:
  # The label `cluster` of metrics and alerts. Default: the Kubernetes namespace.
  cluster: ""
  # Required: the labels by which your Prometheus selects monitors and rules, such as {release: kube-prometheus-stack}.
  labels: {}
  serviceMonitor:
    # Each process has its own port, so `processes` must be a number. Workers get a PodMonitor.
    enabled: false
  prometheusRule:
    # The rules cover all clusters that a Prometheus scrapes, so enable them in only one release.
    enabled: false
    # Where alerts link to: the URL of your copy of docs/operations/runbooks.md.
    runbookUrl: ""

networkPolicy:
  # Limits incoming connections to the chart's own pods and these peers. An empty list admits no one else.
  enabled: false
  clients:
    - podSelector: {}  # all pods of this namespace
  monitoring: []

worker:
  enabled: false
  replicas: 2
  # Default: image.tag. Set it to keep the workers on their version until the nodes are upgraded.
  imageTag: ""
  # Has ca.crt, worker.crt, worker.key, worker.toml and the files that worker.toml names.
  secretName: holdfast-worker
  # If set, ca.crt, tls.crt and tls.key come from this secret instead, such as one that cert-manager fills.
  tlsSecretName: ""
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 512Mi}

backup:
  enabled: false
  location: ""  # such as s3://BUCKET/holdfast
  schedule: "17 3 * * *"
  keep: 14
  # Has ca.crt, backup.crt, backup.key and backup.secret.
  secretName: holdfast-backup-tls
  tlsSecretName: ""  # as for the workers
  # Has the environment variables with the store's credentials. Leave it empty with a cloud identity.
  storeSecretName: holdfast-backup-store
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 512Mi}
