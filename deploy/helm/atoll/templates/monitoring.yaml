{{- if .Values.monitoring.enabled }}
{{- $name := include "atoll.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "atoll.selector" . | nindent 6 }}
    matchExpressions:
      - { key: app.kubernetes.io/component, operator: In, values: [node, gateway] }
  endpoints:
    - port: http
      scheme: https
      tlsConfig:
        serverName: {{ include "atoll.host" . }}
        ca:
          secret: {{ include "atoll.authority" . }}
      authorization:
        credentials: { name: {{ $name }}, key: metrics-token }
      # The labels that the alerts and the dashboard expect.
      relabelings:
        - { action: replace, targetLabel: job, replacement: atoll }
        - { action: replace, targetLabel: cluster, replacement: {{ .Values.cluster.name | quote }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name], replacement: "{{ .Values.region.name }}/$1" }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/rules.yml" | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
    grafana_dashboard: "1"
data:
  atoll.json: {{ .Files.Get "files/dashboard.json" | fromJson | toJson | quote }}
{{- end }}
