# A region on Google Kubernetes Engine. NEVER RUN ON GKE: the tests only render this file, and let an API server validate
# the result. gs:// was only run against a stand-in. All of this follows Google's documentation. Replace each EXAMPLE.
region:
  name: us
  # For a key of your own, set the bucket's default key.
  objectStore: { url: gs://EXAMPLE/atoll/us }
nodes:
  resources:
    requests: { cpu: 4, memory: 28Gi }
    limits: { memory: 28Gi }
  storage:
    size: 500Gi
    # For a key of your own, create a class with the parameter disk-encryption-kms-key.
    className: premium-rwo
gateways:
  autoscaling: { enabled: true }
serviceAccount:
  annotations:
    # Let the service accounts atoll-node and atoll-gateway use it through Workload Identity. To sign URLs for training
    # sets, it needs the role Service Account Token Creator on itself.
    iam.gke.io/gcp-service-account: atoll@EXAMPLE.iam.gserviceaccount.com
service:
  # Passes TLS through. Put its host name into tls.names.
  type: LoadBalancer
  annotations:
    networking.gke.io/load-balancer-type: Internal
tls:
  names: [atoll.example.com]
serviceAccountLogin:
  issuer: https://container.googleapis.com/v1/projects/EXAMPLE/locations/us-central1/clusters/EXAMPLE
backup:
  schedule: "17 3 * * *"
  # Only the service account atoll-backup may use this bucket, so an exposed gateway cannot delete the backups.
  url: gs://EXAMPLE-backups/atoll
  serviceAccountAnnotations:
    iam.gke.io/gcp-service-account: atoll-backup@EXAMPLE.iam.gserviceaccount.com
