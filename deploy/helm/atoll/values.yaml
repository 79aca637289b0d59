# One release is one region. docs/how-to/kubernetes.md explains the common cases.

image:
  # Build it with the Dockerfile in the root of the repository.
  repository: atoll
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# `cluster` and `region` are read once, when the region is created. Only `region.objectStore` can be changed later.
cluster:
  # The same in all regions.
  name: atoll
  # Use 1024 if a region may grow beyond 16 nodes. Four more are added for reference views.
  shards: 256
  # How regions exchange writes: direct or kafka.
  transport: direct
  # A Secret with the keys `authority.key` (PKCS #8) and `admin-token`, to create the cluster with. Default: new ones.
  initialSecret: ""

region:
  name: main
  copies: 3
  minInSync: 2
  # The keys of [region.kafka] and [region.object_store] in docs/reference/configuration.md.
  kafka: {}
  objectStore: {}

# For each region but the first.
join:
  # Nodes of another region, as HOST:6572.
  seeds: []
  # A Secret whose key `join-token` has the output of `atoll token create --role join --reusable-in REGION`.
  tokenSecret: ""

nodes:
  # Never lower it from three or more to one or two.
  replicas: 3
  resources:
    requests: { cpu: 1, memory: 4Gi }
    # The index and the caches follow from this limit.
    limits: { memory: 4Gi }
  storage:
    size: 100Gi
    # Choose a class with SSDs and encryption. Default: that of the Kubernetes cluster.
    className: ""
  # How long a pod that is told to stop keeps serving while the region needs it, or drains after a scale-down.
  stopWithinSeconds: 300
  # The domain under which all regions resolve the name of each pod. Default: that of the headless Service.
  domain: ""
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

gateways:
  # Without gateways, clients call the nodes.
  enabled: true
  # Lets each gateway keep a copy of the entities with `copies: every_node`, so that their rows need not cross the
  # network. Give the gateways enough memory for these rows.
  reference: false
  replicas: 2
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 10
    cpuPercent: 50
  resources:
    requests: { cpu: 500m, memory: 1Gi }
    limits: { memory: 1Gi }
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

zones:
  # The label over whose values pods are spread. Default: topology.kubernetes.io/zone, or kubernetes.io/hostname if
  # Helm sees that no machine has a zone. Where it sees no machines, as in Argo CD, spreading is only preferred
  # unless you set this.
  topologyKey: ""
  # Lets pods read the zone of their machine, which needs a ClusterRole. Otherwise each machine counts as a zone.
  readFromNodes: true

# Further sections of node.toml for all pods, such as { store: { erase_within: 7d } }.
settings: {}
# Whether a job checks the settings with the new image before each upgrade.
checkSettings: true
# Environment of all pods and of backups, such as the credentials of an object store.
env: []
envFrom: []

# Secrets for Kafka and schema registries, by the names that their settings use. Pods follow changes.
#   events: { secretName: kafka-user, usernameKey: username, passwordKey: password, caKey: ca.crt }
# Client certificates use certificateKey and privateKeyKey, and a token uses tokenKey. Put the keys
# that are no secrets, such as token_url or aws_region, in settings.credentials.
credentials: {}

tls:
  # A Secret with tls.crt, tls.key and ca.crt, whose certificate includes NAME.NAMESPACE.svc. NAME is that of the
  # Service: the release's, with -atoll appended unless it contains that word. Default: certificates of the cluster's own authority.
  secretName: ""
  # Further host names for the certificates of the cluster's own authority.
  names: []

# Identity providers, each with the keys of [[oidc]] in docs/reference/configuration.md.
oidc: []
# A ConfigMap that is mounted at /etc/atoll/oidc, for the `ca_file` or `keys_file` of a provider.
oidcConfigMap: ""

# Lets pods call Atoll with a projected token of their service account.
serviceAccountLogin:
  # kubectl get --raw /.well-known/openid-configuration
  issuer: https://kubernetes.default.svc.cluster.local
  audience: atoll
  #   system:serviceaccount:shop:ranker: ["reader:shop"]
  grants: {}

serviceAccount:
  # For all service accounts of the release, such as the cloud role that may use the object store.
  annotations: {}

service:
  type: ClusterIP
  annotations: {}

# Each Ingress exists if it has a host. The pods speak only TLS, which a controller has to be told.
# The annotations are for ingress-nginx, which is retired. Give another controller the same settings.
ingress:
  className: ""
  grpc:
    host: ""
    tlsSecretName: ""
    annotations:
      nginx.ingress.kubernetes.io/backend-protocol: GRPCS
      nginx.ingress.kubernetes.io/proxy-body-size: "0"
      # Some calls, such as the restore of a view, are silent for longer than the default of a minute.
      nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
  http:
    host: ""
    tlsSecretName: ""
    annotations:
      nginx.ingress.kubernetes.io/backend-protocol: HTTPS
      nginx.ingress.kubernetes.io/proxy-body-size: 64m
      nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
      # The console's cookie holds a whole token.
      nginx.ingress.kubernetes.io/proxy-buffer-size: 16k

networkPolicy:
  enabled: true
  # Who may reach gRPC and HTTP besides the pods of the release, as in `from` of a NetworkPolicy. Default: anybody.
  clients: []
  # Who may reach the ports for nodes besides Atoll's pods in this Kubernetes cluster: the ipBlocks of other regions.
  peers: []

monitoring:
  # A ServiceMonitor, a PrometheusRule and a Grafana dashboard. Needs the Prometheus operator.
  enabled: false
  # Labels by which your Prometheus selects them.
  labels: {}

backup:
  # A cron schedule, such as "17 3 * * *". One region backs up the whole cluster.
  schedule: ""
  # Each backup gets a folder below it. Delete old ones with a lifecycle rule of the bucket. For another AWS region or
  # Azure account, write s3://BUCKET@REGION/PATH or az://CONTAINER@ACCOUNT/PATH.
  url: ""
  # A job that has not written and verified its backup by then fails, so that it does not hold up the next one.
  deadlineSeconds: 21600
  # Replaces serviceAccount.annotations for backups. With a cloud role of their own, no gateway can delete them.
  serviceAccountAnnotations: {}
  # Workload identity on Azure needs azure.workload.identity/use: "true".
  podLabels: {}
  # Adds to `env`, and replaces variables of the same name, such as the KMS key of another AWS region.
  env: []
  resources:
    requests: { cpu: 500m, memory: 1Gi }

clusterDomain: cluster.local
