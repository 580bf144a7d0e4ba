# The number of pods, 3 to 64.
replicas: 3
# Lowering `replicas` removes nodes permanently. Confirm it with the same number here; otherwise this must be 0.
scaleDownTo: 0
# These two apply at bootstrap. Later, use `piccolo shard resize` and `piccolo replicas`.
shards: 1
replicationFactor: 3

image:
  repository: piccolo
  # Defaults to the chart's appVersion. Quote it in a file: YAML changes numbers such as 0123 and 1.0.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

auth:
  # An existing secret with the keys `password` and `cluster-secret`. Defaults to the StatefulSet's name.
  secretName: ""

tls:
  # An existing secret with the keys `tls.crt`, `tls.key` and `ca.crt`. It enables TLS for clients (port 6380), peers and HTTP.
  # The certificate must be valid for SERVICE.NAMESPACE.svc.
  secretName: ""
  # `optional` also accepts plaintext from peers and on port 6379. A running cluster must pass through it.
  mode: required
  # An existing secret that enables client certificates. `ca.crt` is the clients' CA, and `tls.crt` and `tls.key` are a client
  # certificate for the chart's hooks.
  clientSecretName: ""
  # `optional` also accepts clients without a certificate. A running cluster must pass through it.
  clientAuth: required

storage:
  # Kubernetes does not allow changing these two in an existing StatefulSet.
  size: 10Gi
  className: ""
  # The limit of /tmp, which `piccolo import` and `piccolo restore` use. A pod that exceeds it is evicted.
  tmpSize: 10Gi

tiering:
  # A size such as 200Gi moves cold values to the volume, up to that much. The volume must also hold the log and snapshots:
  # leave three times the memory limit.
  diskLimit: ""
  # The size of the volumes for that check, if their claims were enlarged beyond storage.size.
  volumeSize: ""

resources:
  # The memory request defaults to the limit.
  requests: {cpu: 500m}
  # The memory guard derives the data limit from this.
  limits: {memory: 1Gi}

# `required` gives each pod its own machine. With `preferred`, the loss of one machine can take a quorum.
antiAffinity: required
zones:
  # `required` leaves a pod pending unless the pods are spread evenly over at least three zones.
  spread: preferred
  # The zones that pods may run in. Empty means all.
  names: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
# An existing service account, such as one with a role for the backup's bucket.
serviceAccountName: ""
# Added to the nodes and to the chart's jobs, in the format of a pod's `env`, `volumes` and `volumeMounts`.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The longest time that a deleted pod keeps running because another node is down. Keep it well below the
# terminationGracePeriod of a Karpenter node pool, or Karpenter deletes pods at once, ignoring the disruption budget.
terminationGracePeriodSeconds: 900

backup:
  # s3://BUCKET/PREFIX enables the continuous backup. So does file:///PATH, on an extra volume that all pods share.
  url: ""
  endpoint: ""
  region: ""
  intervalSeconds: 5
  retentionHours: 168
  # An existing secret with the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
  credentialsSecretName: ""
  # An existing secret with the key `key`, which encrypts the archive.
  keySecretName: ""
  # Another such secret, which only decrypts, for a rotation.
  otherKeySecretName: ""

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  interval: 15s
  labels: {}
  # An existing secret with the `username` and `password` of an ACL user with +info. Defaults to the password in `auth`.
  secretName: ""

networkPolicy:
  # Closes the peer port to all but this release's pods. Egress is not restricted.
  enabled: false
  # The NetworkPolicy peers that may use the client and HTTP ports. The default is every pod in the namespace.
  clients:
    - podSelector: {}
  # Further peers that may use the HTTP port, such as Prometheus.
  monitoring: []

# [IPv6] on an IPv6 cluster; [IPv4, IPv6] or [IPv6, IPv4] for dual stack. The first cannot be changed later.
ipFamilies: [IPv4]
clusterDomain: cluster.local

# Further configuration keys by section, such as `settings: {maxmemory-policy: allkeys-lru}`.
config:
  log: {format: json}
