# docs/operations/helm.md explains how to use these values. NAME stands for the name of the StatefulSet, which is the
# release's name, with "-quorate" appended unless it already contains "quorate".

# The number of members: 1, 3, 5 or 7. Change it to add or remove members. Do not use `kubectl scale`.
replicas: 3

# If true, the members' pods run without their servers, so that you can read their volumes. The cluster is unavailable.
maintenance: false

# If true, a new cluster serves no keys until you run `quoratectl restore`. It has no effect on a cluster that has data.
awaitRestore: false

# An image that was built from node/deploy/Dockerfile.
image:
  repository: quorate
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets with credentials for the registry.
  pullSecrets: []

# More flags for the server, such as --max-txn-ops=1024.
extraArgs: []

tls:
  # The Secret with the members' ca.crt, tls.crt and tls.key. The default is NAME-tls.
  secretName: ""
  # If false, clients need no certificate. Enable authentication first, because anyone could otherwise read and write.
  requireClientCertificates: true
  # If a name is set, cert-manager creates and renews the Secret. The issuer must provide ca.crt, as a CA issuer does.
  issuerRef:
    name: ""
    kind: Issuer
    group: cert-manager.io

auth:
  # The Secret whose key `user` holds root:PASSWORD. It needs to exist only if you enable authentication.
  # The default is NAME-auth.
  secretName: ""

# Each member's volume. Kubernetes does not allow changing these values after the installation.
persistence:
  # The default is 20Gi. Allow three times --quota-backend-bytes plus 1 GiB, which is 7Gi for the default quota.
  # If this value is empty, `helm upgrade` keeps the installed size.
  size: ""
  # The default is the cluster's default class.
  storageClass: ""

# These settings apply to the members' pods.
resources:
  requests:
    cpu: 200m
    memory: 256Mi
# "required" puts each member on its own node. Use "preferred" if you have fewer nodes than members.
antiAffinity: required
topologySpreadConstraints: []
podAnnotations: {}
# The members do not use the Kubernetes API, so they need their own account only for a cloud role or a policy.
serviceAccount:
  # If true, the chart creates the account.
  create: false
  # The default is NAME if `create` is true, and the namespace's default account otherwise.
  name: ""
  # Annotations for the created account, such as eks.amazonaws.com/role-arn.
  annotations: {}

# These settings apply to all pods.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# Lets a node drain evict only one member at a time.
podDisruptionBudget:
  enabled: true

monitoring:
  # A PodMonitor for the Prometheus Operator.
  podMonitor: false
  # A PrometheusRule with Quorate's alerts. They cover all clusters, so enable them in only one release.
  alerts: false
  # A ConfigMap with the dashboard, for Grafana's sidecar.
  dashboard: false
  # Labels for these objects, such as those that your Prometheus selects by.
  labels: {}

# Continuous backup to S3-compatible storage. See docs/operations/archive.md.
archive:
  # s3://BUCKET/PREFIX?region=REGION, with &endpoint=URL for storage other than AWS. If empty, nothing is archived.
  url: ""
  # The Secret whose key `credentials` has the format of ~/.aws/credentials.
  credentialsSecret: ""
  # If true, the members use the role of their service account or their node instead of a Secret.
  instanceRole: false
  # The Secret whose key `ca.crt` has the CA of the storage. By default, the image's public CAs are trusted.
  caSecret: ""
  # How long each state stays restorable, such as 30d. The default is 7 days. With 0, nothing is deleted.
  retention: ""
  # The interval between full copies of the store. The default is 24h.
  baseInterval: ""
  # The interval between uploads of new writes, such as 30s. If empty, the default of --archive-interval applies.
  interval: ""
  # The age public keys (age1...) to encrypt the archive for. If empty, the members do not encrypt it.
  recipients: []

backup:
  enabled: false
  # The interval between backups, such as 30m or 6h.
  every: 1h
  # The number of backups to keep.
  keep: 24
  # A PersistentVolumeClaim to use. By default, the chart creates NAME-backup with the size and class below.
  existingClaim: ""
  # The default is 80Gi, or the size of the claim if it exists. Allow 1.5 times the quota for each of `keep` + 1 backups.
  size: ""
  storageClass: ""
  resources:
    requests:
      cpu: 50m
      memory: 64Mi
