{{- $name := include "atoll.name" . }}
{{- $command := list "sh" "-c" (.Files.Get "files/test.sh") }}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "256Mi") }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  automountServiceAccountToken: false
  {{- include "atoll.commandPod" (dict "root" . "command" $command "token" "metrics-token" "resources" $resources) | nindent 2 }}
