image:
  # Build it from packaging/docker/Dockerfile, and push it to a registry that your cluster reaches.
  repository: quorate
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# How many nodes run. Three survive the loss of one, five the loss of two. To change it later, see
# "Scale it" in docs/how-to/kubernetes.md.
replicas: 3

# How many nodes begin the cluster together: the first `replicas` that you install. Don't change it later.
founders: 3

# Nodes that lost their volume, such as quorate-1. They join again as new members.
rejoin: []

# With accounts but without TLS: a Secret with the `username` and `password` of any user, as whom new nodes join.
joinSecret: ""

# Other settings of the nodes: see docs/reference/configuration.md.
settings:
  # The largest size of the store. A node needs three times as much memory.
  quota_bytes: 536870912
  # With tls.enabled: TLS for the console, the probes and the metrics. Not mutual: probes have no certificate.
  # http_tls: server
  # With jwt_key: accept only the tokens that this provider has issued for this cluster.
  # jwt_issuer: https://login.example.com
  # jwt_audience: quorate
  # jwt_user_claim: sub
  # The audit log is in the pod's log, unless it has a file.
  # audit_log: /var/lib/quorate/audit.jsonl

resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    # No limit of CPU: a node that has to pause may lose its leadership.
    memory: 2Gi

volume:
  size: 10Gi
  # Empty: the default class. It has to be a disk, not a file system of the network such as NFS.
  storageClass: ""

# Further volumes of each node for the bytes of files, such as {name: disk1, size: 1Ti, storageClass: large}.
# Empty: they are on `volume`. Decide this at the first installation.
fileDisks: []

# Other volumes of the nodes' pods, and where they are mounted: for jwt_key or sort_roots in `settings`.
extraVolumes: []
extraVolumeMounts: []

backup:
  # A CronJob saves everything, and verifies it.
  enabled: false
  schedule: "15 3 * * *"
  # How many backups stay.
  keep: 14
  # A run that takes longer fails, so that the next one can begin.
  deadlineSeconds: 72000

  # The values from here on are for `restore`, too. Set either `volume` or `url`.
  # A volume that outlives the release, such as {persistentVolumeClaim: {claimName: backups}}.
  volume: {}
  # Such as s3://backups/quorate.
  url: ""
  # A Secret with variables for `url`: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL.
  urlSecret: ""
  # A Secret whose `passphrase` encrypts the backups. Keep a copy of it outside the cluster.
  keySecret: ""
  # With accounts: a Secret with the `username` and `password` of a user with a role for backups. A restore needs root.
  loginSecret: ""
  # With tls.secret: a Secret with tls.crt, tls.key and ca.crt of a client. Empty: cert-manager makes it.
  tlsSecret: ""
  # A volume with room for the store and the four largest databases. Empty: an emptyDir, on the machine's disk.
  scratch: {}
  resources:
    requests:
      cpu: 250m
      memory: 512Mi

restore:
  # After `helm install`, a Job restores everything from the place in `backup`. While this is set, the CronJob
  # is suspended.
  enabled: false
  # Empty: the last backup.
  id: ""
  # Whether the new cluster replaces the one that saved the backup, and seals it. Otherwise it is a copy.
  handover: false

tls:
  # Without certificates, everybody who reaches the nodes can read and change everything.
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. The certificate names every pod, without wildcards:
  # quorate-0.quorate-nodes.NAMESPACE.svc and so on. Empty: cert-manager makes it.
  secret: ""
  # The organizational unit (OU) that only the nodes' certificate has, so that no client can act as a node.
  # Empty: quorate-node with the chart's own authority, and none with `secret` or `issuer`.
  nodeMark: ""
  # The Issuer or ClusterIssuer of cert-manager that signs the certificates of nodes and clients. It must
  # have an authority of its own (CA, Vault). Empty: the chart makes one.
  issuer:
    name: ""
    kind: Issuer

# Further ports of the Service, such as {name: etcd, port: 2379}, for addresses in `settings`.
extraPorts: []

serviceMonitor:
  # Let the Prometheus operator read the nodes' metrics.
  enabled: false
  interval: 30s
  labels: {}

# What to do if there are fewer machines than nodes: ScheduleAnyway, or DoNotSchedule, which lets the
# nodes wait for more machines.
whenTooFewMachines: ScheduleAnyway

nodeSelector: {}
tolerations: []
podAnnotations: {}
podLabels: {}
