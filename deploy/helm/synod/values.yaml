# See docs/how-to/helm.md. The resources are the starting sizes of docs/how-to/production.md.

image:
  # Required: the image of deploy/Dockerfile, in your registry.
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of founding replicas: 1, 3, 5 or 7. It cannot change after the installation; change `members` instead.
replicas: 3
# The replica id of each pod, in the order of the pods; by default 1 to `replicas`. A higher id joins the cluster.
members: []
# The full name that a restore has given the cluster, which a joining replica needs. `synod status` shows it.
restoredCluster: ""
# Keep the replicas' pods and volumes but run no replica, console or job, so that a backup can be restored.
paused: false

replica:
  storage:
    size: 20Gi
    className: ""
  resources:
    requests: {cpu: 2, memory: 4Gi}
    limits: {memory: 4Gi}
  # `required` never puts two replicas on one node, or in whatever `topologyKey` names.
  antiAffinity: preferred
  topologyKey: kubernetes.io/hostname
  # Fields of docs/reference/configuration.md, such as `etcd.enabled: true`.
  settings: {}
  nodeSelector: {}
  tolerations: []

console:
  replicas: 2
  # Serve HTTPS in the pod. Turn it off only for an ingress controller that cannot speak HTTPS to its backends.
  tls: true
  # The addresses of the ingress controller's pods, whose X-Forwarded-For and X-Forwarded-Proto count: 10.244.0.0/16.
  trustedProxies: []
  # Further options of `synod console`.
  extraArgs: []
  resources:
    requests: {cpu: 1, memory: 1Gi}
    limits: {memory: 2Gi}

ingress:
  # The consoles' public name. Without it there is no Ingress.
  host: ""
  className: ""
  # A Secret with the certificate for that name; by default the consoles' own.
  tlsSecret: ""
  annotations: {}

tls:
  enabled: true
  # Clients of the replicas must present a certificate from the CA too.
  mutual: false
  # Certificates are generated at the installation, unless one of the following two is set.
  # A private CA of cert-manager, such as {name: internal, kind: ClusterIssuer}.
  issuerRef: {}
  # Secrets with tls.crt, tls.key and ca.crt.
  existingSecrets:
    replicas: ""
    console: ""

auth:
  enabled: true
  # A Secret with admin-token, jobs-token and cookie-key, of at least 32 characters each. By default they are generated.
  existingSecret: ""

# The access to S3, for artifacts and backups.
s3:
  # For a server other than Amazon's.
  endpoint: ""
  region: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Or give the service account a role.
  existingSecret: ""

artifacts:
  # s3://BUCKET/PATH. Without it, the files go to a volume.
  url: ""
  volume:
    size: 100Gi
    className: ""
    # With ReadWriteOnce, the consoles and the jobs all run on one node.
    accessMode: ReadWriteOnce
    existingClaim: ""

backup:
  enabled: true
  # The alert SynodBackupOld expects hourly backups.
  schedule: "17 * * * *"
  keep: 48
  # When the newest backup is restored into a temporary store and checked. Empty: never.
  rehearsalSchedule: "47 4 * * 0"
  # s3://BUCKET/PATH, outside artifacts.url. Without it, the backups go to a volume.
  url: ""
  volume:
    size: 150Gi
    className: ""
    accessMode: ReadWriteOnce
    existingClaim: ""

gc:
  enabled: true
  schedule: "37 3 * * *"
  # Further options of `synod md gc`, such as [--keep-traces, 30d].
  extraArgs: []

# The jobs, and the pod in which administrators run commands.
jobs:
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 4Gi}

monitoring:
  # Both need the Prometheus Operator.
  podMonitors: false
  alerts: false
  # The labels by which your Prometheus selects them.
  labels: {}
  # The replicas' `job` label. Give each release its own.
  job: synod

# For all pods but the replicas'.
serviceAccountAnnotations: {}
extraEnv: []
nodeSelector: {}
tolerations: []

# For all pods.
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
