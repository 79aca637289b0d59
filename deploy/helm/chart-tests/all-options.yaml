# Values that turn on every optional part of the chart.
image: { tag: "1.0", pullSecrets: [{ name: pull }] }
cluster: { name: shop, shards: 1024, transport: kafka, initialSecret: first }
region:
  name: eu
  kafka: { brokers: ["kafka:9093"], partitions: 32, security: sasl_ssl, mechanism: PLAIN, credentials: event_bus }
  objectStore: { url: s3://atoll/eu, endpoint: "http://objects:9000" }
nodes:
  storage: { size: 2Ti, className: encrypted }
  domain: eu.atoll-nodes.atoll.svc.clusterset.local
  podAnnotations: { team: ml }
  podLabels: { team: ml }
  nodeSelector: { disk: ssd }
  tolerations: [{ key: storage, operator: Exists }]
  priorityClassName: system-cluster-critical
gateways:
  reference: true
  autoscaling: { enabled: true }
  nodeSelector: { pool: front }
settings:
  log: { audit: false, slow_lookup: 20ms }
  kafka:
    events: { brokers: ["events:9092"] }
env: [{ name: AWS_REGION, value: eu-central-1 }]
envFrom: [{ secretRef: { name: objects } }]
credentials:
  event_bus: { secretName: kafka-user, usernameKey: user, passwordKey: password, caKey: ca.crt }
tls: { secretName: certificate }
oidc:
  - issuer: https://id.example.com/realms/shop
    audience: atoll
    roles_claim: groups
    grants: { /ml: ["reader:shop"], /sre: [admin] }
    client_id: atoll
    ca_file: /etc/atoll/oidc/ca.pem
oidcConfigMap: provider
serviceAccountLogin:
  grants: { "system:serviceaccount:shop:ranker": ["reader:shop"] }
serviceAccount: { annotations: { role: atoll } }
ingress:
  className: nginx
  grpc: { host: grpc.example.com, tlsSecretName: public }
  http: { host: atoll.example.com }
networkPolicy:
  clients: [{ namespaceSelector: { matchLabels: { team: ml } } }]
  peers: [{ ipBlock: { cidr: 10.8.0.0/16 } }]
monitoring: { enabled: true, labels: { release: prometheus } }
backup:
  schedule: "17 3 * * *"
  url: s3://backups@us-west-2/atoll/
  podLabels: { azure.workload.identity/use: "true" }
  env: [{ name: AWS_REGION, value: us-west-2 }]
