# Sets every value of the chart.
replicas: 5
scaleDownTo: 0
shards: 2
replicationFactor: 5
image: {repository: registry.example/piccolo, tag: test, pullPolicy: Always, pullSecrets: [registry]}
auth: {secretName: piccolo}
tls: {secretName: piccolo-tls, mode: required, clientSecretName: piccolo-clients, clientAuth: required}
storage: {size: 20Gi, className: fast, tmpSize: 1Gi}
tiering: {diskLimit: 10Gi, volumeSize: 20Gi}
resources:
  requests: {cpu: 1, memory: 2Gi}
  limits: {memory: 2Gi}
antiAffinity: preferred
zones: {spread: required, names: [zone-0, zone-1, zone-2]}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: database, operator: Exists}]
priorityClassName: database
podAnnotations: {example.com/team: "shop: 1"}
serviceAccountName: default
extraEnv: [{name: AWS_CA_BUNDLE, value: /extra/ca.crt}, {name: TZ, value: UTC}]
extraVolumes: [{name: extra, secret: {secretName: piccolo-tls}}]
extraVolumeMounts: [{name: extra, mountPath: /extra, readOnly: true}]
terminationGracePeriodSeconds: 2592000
backup:
  url: s3://backups/prod
  endpoint: http://10.200.0.1:9000
  region: eu-west-1
  intervalSeconds: 2
  retentionHours: 24
  credentialsSecretName: s3
  keySecretName: backup-key
  otherKeySecretName: backup-key
serviceMonitor: {enabled: true, interval: 30s, labels: {release: prometheus}, secretName: prometheus}
networkPolicy:
  enabled: true
  clients: [{podSelector: {matchLabels: {app: shop}}}]
  monitoring: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
ipFamilies: [IPv6]
clusterDomain: cluster.example
config:
  http: {allowed_hosts: [a.example, b.example]}
  redis: {io_uring: false}
  settings: {maxmemory: 100000000, maxmemory-policy: allkeys-lru}
