{{- $name := include "atoll.name" . }}
{{- $gateways := .Values.gateways }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ ternary "gateway" "clients" $gateways.enabled }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "atoll.selector" $ | nindent 4 }}
    app.kubernetes.io/component: {{ ternary "gateway" "node" $gateways.enabled }}
  ports:
    - { name: grpc, port: 6570, appProtocol: https }
    - { name: http, port: 6571, appProtocol: https }
{{- if $gateways.enabled }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-gateway
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
spec:
  {{- if not $gateways.autoscaling.enabled }}
  replicas: {{ int $gateways.replicas }}
  {{- end }}
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 25% }
  selector:
    matchLabels:
      {{- include "atoll.selector" $ | nindent 6 }}
      app.kubernetes.io/component: gateway
  template:
    {{- include "atoll.serverPod" (dict "root" . "component" "gateway") | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-gateway
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "atoll.selector" $ | nindent 6 }}
      app.kubernetes.io/component: gateway
{{- if $gateways.autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}-gateway
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: {{ $name }}-gateway }
  minReplicas: {{ int $gateways.autoscaling.minReplicas }}
  maxReplicas: {{ int $gateways.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: { type: Utilization, averageUtilization: {{ int $gateways.autoscaling.cpuPercent }} }
{{- end }}
{{- end }}
