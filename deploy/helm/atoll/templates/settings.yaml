{{- include "atoll.check" . }}
{{- $name := include "atoll.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
data:
  cluster.toml: |
    {{- include "atoll.clusterSettings" . | nindent 4 }}
---
# The region's leader writes tokens and the authority's certificate into it. So the chart has no secret and no
# randomness, and an upgrade changes none. It belongs to the volumes, which an uninstall keeps too.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false
type: Opaque
