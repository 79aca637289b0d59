{{- if .Values.networkPolicy.enabled }}
{{- $name := include "atoll.name" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "atoll.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 6575 }]
    - ports: [{ port: 6570 }, { port: 6571 }]
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels:
              {{- include "atoll.selector" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{ port: 6572 }, { port: 6573, protocol: UDP }, { port: 6574, protocol: UDP }]
      from:
        - namespaceSelector: {}
          podSelector:
            matchLabels: { app.kubernetes.io/name: atoll }
        {{- with .Values.networkPolicy.peers }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
