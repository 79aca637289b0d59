{{- $name := include "atoll.name" . }}
{{- range list "node" "gateway" "backup" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-{{ . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
  {{- $own := eq . "backup" | ternary $.Values.backup.serviceAccountAnnotations dict }}
  {{- with $own | default $.Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-node
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}], verbs: [get, patch] }
  {{- with $.Values.join.tokenSecret }}
  # The join token names the certificate authority, so a rotation updates it.
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ quote . }}], verbs: [get, patch] }
  {{- end }}
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get] }
  # The volume of a node is deleted after a scale-down, once all its shards have their copies elsewhere.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [{{ range untilStep 1 100 1 }}data-{{ $name }}-{{ . }}, {{ end }}]
    verbs: [delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-node
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-node }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-node, namespace: {{ .Release.Namespace | quote }} }
{{- if .Values.zones.readFromNodes }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}.{{ .Release.Namespace }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}.{{ .Release.Namespace }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}.{{ .Release.Namespace }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-node, namespace: {{ .Release.Namespace | quote }} }
  - { kind: ServiceAccount, name: {{ $name }}-gateway, namespace: {{ .Release.Namespace | quote }} }
{{- end }}
