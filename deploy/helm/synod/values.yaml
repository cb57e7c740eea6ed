# See docs/how-to/helm.md. The resources are the starting sizes of docs/how-to/production.md.

image:
  # Required: the image of deploy/Dockerfile, in your registry.
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Replace `synod` in the resources' names, or their whole prefix. Another name is another, empty store.
nameOverride: ""
fullnameOverride: ""

# The number of founding replicas: 1, 3, 5 or 7. It cannot change after the installation; change `members` instead.
replicas: 3
# The replica id of each pod, in the order of the pods; by default 1 to `replicas`. A higher id joins the cluster.
members: []
# The full name that a restore has given the cluster, which a joining replica needs. `synod status` shows it.
restoredCluster: ""
# Keep the replicas' pods and volumes but run no replica, console or job, so that a backup can be restored.
paused: false
# Listen on IPv6 as well as IPv4. Set it in an IPv6 or dual-stack Kubernetes cluster.
ipv6: false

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
  extraEnv: []
  # By default that of all pods.
  priorityClassName: ""
  # An upgrade restarts only the pods from this ordinal on: 2 tries it on one of three.
  partition: 0
  # Every `service` takes type, annotations, labels, nodePort, clusterIP, loadBalancerIP, loadBalancerClass,
  # loadBalancerSourceRanges, externalTrafficPolicy, ipFamilyPolicy, ipFamilies and sessionAffinity.
  service: {}

# One address for Synod's and etcd's clients outside the Kubernetes cluster. It must pass TCP on, without ending TLS.
external:
  # The name or IPv4 address that clients use. Without it there is no such Service.
  host: ""
  port: 7001
  service: {type: LoadBalancer}

console:
  replicas: 2
  # Serve HTTPS in the pod. Turn it off only for an ingress controller that cannot speak HTTPS to its backends.
  tls: true
  # The addresses of the ingress controller's pods, whose X-Forwarded-For and X-Forwarded-Proto count: 10.244.0.0/16.
  trustedProxies: []
  # https://HOST[:PORT], if people reach the consoles otherwise than at ingress.host.
  publicUrl: ""
  service: {}
  # Where webhooks may send, as for --webhook-host.
  webhookHosts: []
  # A Secret with webhook.key, and with webhook.token if auth.enabled is set. Only the consoles mount it.
  webhookSecret: ""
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

networkPolicy:
  # Only replicas reach the replicas' peer port, and nothing reaches the jobs or the administrators' pod.
  enabled: false
  # Who may connect, as in a NetworkPolicy's `from`. Empty: any source. The release's pods reach replicas and consoles anyway.
  replicasFrom: []
  consolesFrom: []
  metricsFrom: []
  # The pods reach only each other, DNS, and what the rules in `egress` allow, such as S3 and the identity provider.
  restrictEgress: false
  egress: []
  # Required with restrictEgress: the rules by which the replicas alone reach the Kubernetes API, such as
  # [{to: [{ipBlock: {cidr: 10.0.0.1/32}}], ports: [{port: 6443}]}]. See `kubectl get endpointslice kubernetes -n default`.
  apiServer: []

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
  # true gives leases etcd's rules, as `synod auth strict-leases on` does. `keep` leaves the cluster's setting alone.
  strictLeases: keep

# Single sign-on by OpenID Connect. The redirect URI is https://HOST/sign-in/oidc/callback.
oidc:
  # The provider's URL. Without it, there are only local users.
  issuer: ""
  clientId: ""
  # A Secret with client-secret. A public client needs none.
  existingSecret: ""
  # GROUP=TEAM:reader|writer|maintainer or GROUP=ROLE, such as "ml-{team}-leads={team}:maintainer".
  groups: []
  # The certificate of the provider's private CA, in one of extraVolumeMounts.
  caFile: ""
  # Empty, or 0: the defaults of `synod console`, and of security.oidc in the replicas' configuration.
  scopes: []
  clientAuth: ""
  nameClaim: ""
  groupsClaim: ""
  groupsField: ""
  rolesTtlSeconds: 0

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
  # After `synod retention on --keep-s 5400`, they reliably fetch only the changed keys. The default hour is too short.
  schedule: "17 * * * *"
  keep: 48
  # Report unreachable files outside the artifact root instead of failing. `auto` is true in a new installation, and
  # an upgrade keeps what the release had. With `helm template`, which cannot tell them apart, set true or false.
  # An image of 0.5 needs false.
  allowMissingExternal: auto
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
  # A backup, rehearsal or garbage collection is stopped after this long, since the next one waits for it.
  deadlineSeconds: 21600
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
podLabels: {}
podAnnotations: {}
priorityClassName: ""
extraVolumes: []
extraVolumeMounts: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
