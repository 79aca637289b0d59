# A region on Amazon EKS. NEVER RUN ON EKS: the tests only render this file, and let an API server validate the result.
# The storage class, the role, the load balancer and S3 with KMS follow Amazon's documentation. Replace each EXAMPLE.
region:
  name: eu
  objectStore: { url: s3://EXAMPLE/atoll/eu }
nodes:
  resources:
    requests: { cpu: 4, memory: 28Gi }
    limits: { memory: 28Gi }
  storage:
    size: 500Gi
    # Create it: provisioner ebs.csi.aws.com, volumeBindingMode WaitForFirstConsumer, type gp3, encrypted "true".
    className: gp3-encrypted
gateways:
  autoscaling: { enabled: true }
serviceAccount:
  annotations:
    # Its trust policy names the service accounts atoll-node and atoll-gateway.
    eks.amazonaws.com/role-arn: arn:aws:iam::EXAMPLE:role/atoll
env:
  - { name: AWS_REGION, value: eu-central-1 }
  - { name: AWS_SERVER_SIDE_ENCRYPTION, value: "aws:kms" }
  - { name: AWS_SSE_KMS_KEY_ID, value: EXAMPLE }
service:
  # Passes TLS through. Put its host name into tls.names.
  type: LoadBalancer
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-type: external
    service.beta.kubernetes.io/aws-load-balancer-scheme: internal
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip
tls:
  names: [atoll.example.com]
serviceAccountLogin:
  issuer: https://oidc.eks.eu-central-1.amazonaws.com/id/EXAMPLE
backup:
  schedule: "17 3 * * *"
  # Only the service account atoll-backup may use this bucket, so an exposed gateway cannot delete the backups.
  url: s3://EXAMPLE-backups/atoll
  serviceAccountAnnotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::EXAMPLE:role/atoll-backup
