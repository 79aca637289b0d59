{{- $name := include "atoll.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
  {{- with .Values.region.objectStore }}
  annotations:
    # The region's leader follows this, and moves the history when it changes.
    atoll/object-store: {{ toJson . | quote }}
  {{- end }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.nodes.replicas }}
  # A restarted node is ready only with a majority, so pods must not wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "atoll.selector" $ | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    {{- include "atoll.serverPod" (dict "root" . "component" "node") | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: {{ .Values.nodes.storage.size }} }
        {{- with .Values.nodes.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # Nodes must find each other before they are ready, and while they stop.
  publishNotReadyAddresses: true
  selector:
    {{- include "atoll.selector" $ | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - { name: http, port: 6571, appProtocol: https }
    - { name: peer, port: 6572 }
    - { name: link, port: 6573, protocol: UDP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-nodes
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "atoll.selector" $ | nindent 6 }}
      app.kubernetes.io/component: node
