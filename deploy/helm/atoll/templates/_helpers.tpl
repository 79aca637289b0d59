{{/* The name of the StatefulSet, the Secret and the Service for clients. Other names begin with it. */}}
{{- define "atoll.name" -}}
{{ contains "atoll" .Release.Name | ternary .Release.Name (printf "%s-atoll" .Release.Name) }}
{{- end }}

{{- define "atoll.host" -}}
{{ include "atoll.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "atoll.nodeDomain" -}}
{{ .Values.nodes.domain | default (printf "%s-nodes.%s.svc.%s" (include "atoll.name" .) .Release.Namespace .Values.clusterDomain) }}
{{- end }}

{{- define "atoll.selector" -}}
app.kubernetes.io/name: atoll
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "atoll.labels" -}}
{{ include "atoll.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end }}

{{/* The Secret and its key with the certificates that verify the pods. */}}
{{- define "atoll.authority" -}}
{{- if .Values.tls.secretName -}}
{ name: {{ .Values.tls.secretName | quote }}, key: ca.crt }
{{- else -}}
{ name: {{ include "atoll.name" . }}, key: authority.pem }
{{- end }}
{{- end }}

{{/* The label to spread over; empty if the machines cannot be seen, as by `helm template` and Argo CD. */}}
{{- define "atoll.topologyKey" -}}
{{- $zone := "topology.kubernetes.io/zone" }}
{{- $machines := list }}
{{- if and .Values.zones.readFromNodes (not .Values.zones.topologyKey) }}
  {{- $machines = (lookup "v1" "Node" "" "").items | default list }}
{{- end }}
{{- $found := empty $machines | ternary "" "kubernetes.io/hostname" }}
{{- range $machines }}
  {{- if hasKey (.metadata.labels | default dict) $zone }}{{ $found = $zone }}{{ end }}
{{- end }}
{{- .Values.zones.topologyKey | default $found }}
{{- end }}

{{/* Refuses combinations of values that the schema cannot express. */}}
{{- define "atoll.check" -}}
{{- $v := .Values }}
{{- $name := include "atoll.name" . }}
{{- if or (gt (len $name) 45) (not (regexMatch "^[a-z][a-z0-9-]*$" $name)) }}
  {{- fail "the release's name must begin with a letter, and have at most 39 letters, digits and dashes" }}
{{- end }}
{{- if and $v.nodes.replicas (lt (int $v.nodes.replicas) (int $v.region.copies)) }}
  {{- fail "nodes.replicas is less than region.copies; add nodes, or lower region.copies and region.minInSync before the first install" }}
{{- end }}
{{- if and (has (int $v.nodes.replicas) (list 1 2)) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-2" $name)) }}
  {{- fail "a region that has had three nodes needs three, because its Raft groups do not shrink; raise nodes.replicas" }}
{{- end }}
{{- $installed := dig "data" "cluster.toml" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) | trim }}
{{- if and $installed (dig "data" "cluster-id" "" (lookup "v1" "Secret" .Release.Namespace $name)) }}
  {{- $fixed := "(?m)^(name|shards|transport|copies|min_in_sync|kafka[.][a-z_]+) = .*$" }}
  {{- $before := regexFindAll $fixed $installed -1 | join ", " }}
  {{- if ne $before (regexFindAll $fixed (include "atoll.clusterSettings" .) -1 | join ", ") }}
    {{- fail (printf "cluster.* and region.* cannot be changed after the first install, except for region.objectStore; pass the values that gave: %s" $before) }}
  {{- end }}
{{- end }}
{{- if gt (int $v.region.minInSync) (int $v.region.copies) }}
  {{- fail "region.minInSync is more than region.copies; lower it" }}
{{- end }}
{{- if ne (empty $v.join.seeds) (empty $v.join.tokenSecret) }}
  {{- fail "set both join.seeds and join.tokenSecret to join a cluster, or neither to create one" }}
{{- end }}
{{- if and $v.join.seeds $v.cluster.initialSecret }}
  {{- fail "cluster.initialSecret is only for the region that creates the cluster; remove it" }}
{{- end }}
{{- if and (eq $v.cluster.transport "kafka") (not $v.region.kafka.brokers) }}
  {{- fail "cluster.transport is kafka; set region.kafka.brokers" }}
{{- end }}
{{- if and $v.region.kafka.credentials (not (hasKey $v.credentials $v.region.kafka.credentials))
  (not (hasKey ($v.settings.credentials | default dict) $v.region.kafka.credentials)) }}
  {{- fail "region.kafka.credentials names no entry of credentials; add one" }}
{{- end }}
{{- if ne (empty $v.backup.schedule) (empty $v.backup.url) }}
  {{- fail "set both backup.schedule and backup.url, or neither" }}
{{- end }}
{{- if and $v.ingress.grpc.host (eq $v.ingress.grpc.host $v.ingress.http.host) }}
  {{- fail "ingress.grpc.host and ingress.http.host must differ" }}
{{- end }}
{{- end }}
