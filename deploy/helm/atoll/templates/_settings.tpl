{{/* node.toml for the component "node" or "gateway". It must not depend on the number of replicas, or scaling would restart all pods. */}}
{{- define "atoll.nodeSettings" -}}
{{- $component := .component }}
{{- with .root }}
{{- $v := .Values }}
{{- $name := include "atoll.name" . }}
{{- $account := "/var/run/secrets/kubernetes.io/serviceaccount" }}
{{- $seeds := list }}
{{- range until 3 }}
  {{- $seeds = append $seeds (printf "%s-%d.%s-nodes.%s.svc.%s:6572" $name . $name $.root.Release.Namespace $v.clusterDomain) }}
{{- end }}
{{- $settings := dict
  "cluster" (dict "name" $v.cluster.name "seeds" $seeds "join_token_file" "/etc/atoll/join/token")
  "node" (dict "region" $v.region.name "data_dir" "/var/lib/atoll/data" "roles" (list "gateway"))
  "listen" (dict "grpc" "0.0.0.0:6570" "http" "0.0.0.0:6571" "peer" "0.0.0.0:6572" "link" "0.0.0.0:6573" "gossip" "0.0.0.0:6574" "probes" "0.0.0.0:6575")
  "log" (dict "format" "json" "audit" true)
}}

{{- $_ := set $settings.listen "max_connection_age" "30m" }}

{{- if $v.gateways.reference }}
  {{- $_ := set $settings.node "roles" (list "gateway" "reference") }}
{{- end }}

{{- if eq $component "node" }}
  {{- $_ := set $settings.cluster "seeds" (concat $seeds $v.join.seeds) }}
  {{- $_ := set $settings.node "roles" (list "node" "gateway" "voter") }}
  {{- $_ := set $settings.node "stop_within" (printf "%ds" (int $v.nodes.stopWithinSeconds)) }}
  {{- $_ := set $settings "store" (dict "max_bytes" (printf "%sB" $v.nodes.storage.size)) }}
  {{- $set := dict "name" $name "secret" $name "cluster_file" "/etc/atoll/settings/cluster.toml" "creates_cluster" (empty $v.join.seeds) }}
  {{- with $v.join.tokenSecret }}
    {{- $_ := set $set "join_secret" . }}
  {{- end }}
  {{- $_ := set $settings "kubernetes" (dict "stateful_set" $set) }}
  {{- if $v.cluster.initialSecret }}
    {{- $_ := set $settings.cluster "authority_key_file" "/etc/atoll/initial/authority.key" }}
    {{- $_ := set $settings.cluster "admin_token_file" "/etc/atoll/initial/admin-token" }}
  {{- end }}
{{- end }}

{{- if $v.tls.secretName }}
  {{- $_ := set $settings "tls" (dict "certificate_file" "/etc/atoll/tls/tls.crt" "key_file" "/etc/atoll/tls/tls.key") }}
{{- else }}
  {{- $host := include "atoll.host" . }}
  {{- $names := list $name (trimSuffix ".svc" $host) $host (printf "%s.%s" $host $v.clusterDomain) $v.ingress.grpc.host $v.ingress.http.host }}
  {{- $_ := set $settings "tls" (dict "names" (concat $names $v.tls.names | compact)) }}
{{- end }}

{{- range $id, $keys := $v.credentials }}
  {{- $files := dict }}
  {{- range $setting, $key := dict "username_file" $keys.usernameKey "password_file" $keys.passwordKey "ca_file" $keys.caKey
    "certificate_file" $keys.certificateKey "key_file" $keys.privateKeyKey "token_file" $keys.tokenKey }}
    {{- if $key }}{{ $_ := set $files $setting (printf "/etc/atoll/credentials/%s/%s" $id $key) }}{{ end }}
  {{- end }}
  {{- $_ := merge $settings (dict "credentials" (dict $id $files)) }}
{{- end }}

{{- $issuers := $v.oidc }}
{{- with $v.serviceAccountLogin }}
  {{- if .grants }}
    {{- $issuers = append $issuers (dict "issuer" .issuer "audience" .audience "roles_claim" "sub" "grants" .grants
      "keys_url" "https://kubernetes.default.svc/openid/v1/jwks" "ca_file" (print $account "/ca.crt") "token_file" (print $account "/token")) }}
  {{- end }}
{{- end }}
{{- if $issuers }}{{ $_ := set $settings "oidc" $issuers }}{{ end }}

{{- mergeOverwrite $settings (deepCopy $v.settings) | toToml | trim }}
{{- end }}
{{- end }}

{{/* Not by toToml, which would write each number of a values file with a fraction. */}}
{{- define "atoll.clusterSettings" -}}
[cluster]
name = {{ .Values.cluster.name | quote }}
shards = {{ int .Values.cluster.shards }}
transport = {{ .Values.cluster.transport | quote }}
secure = true

[[region]]
name = {{ .Values.region.name | quote }}
copies = {{ int .Values.region.copies }}
min_in_sync = {{ int .Values.region.minInSync }}
{{- range $section, $keys := dict "kafka" .Values.region.kafka "object_store" .Values.region.objectStore }}
{{- range $key, $value := $keys }}
{{ $section }}.{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
