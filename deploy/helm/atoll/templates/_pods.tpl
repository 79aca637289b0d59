{{/* What all pods have in their spec. It meets the Pod Security Standard "restricted". */}}
{{- define "atoll.podBasics" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise each start would visit every file, and let the group read the node's keys.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "atoll.containerBasics" -}}
name: atoll
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The certificates and credentials that the settings can name. Both templates take the values. */}}
{{- define "atoll.credentialMounts" -}}
{{- if .tls.secretName }}
- { name: tls, mountPath: /etc/atoll/tls, readOnly: true }
{{- end }}
{{- if .oidcConfigMap }}
- { name: oidc, mountPath: /etc/atoll/oidc, readOnly: true }
{{- end }}
{{- range $id, $_ := .credentials }}
- { name: credentials-{{ replace "_" "-" $id }}, mountPath: /etc/atoll/credentials/{{ $id }}, readOnly: true }
{{- end }}
{{- end }}

{{- define "atoll.credentialVolumes" -}}
{{- with .tls.secretName }}
- { name: tls, secret: { secretName: {{ quote . }} } }
{{- end }}
{{- with .oidcConfigMap }}
- { name: oidc, configMap: { name: {{ quote . }} } }
{{- end }}
{{- range $id, $keys := .credentials }}
- { name: credentials-{{ replace "_" "-" $id }}, secret: { secretName: {{ quote $keys.secretName }} } }
{{- end }}
{{- end }}

{{/* The pod template of the component "node" or "gateway". */}}
{{- define "atoll.serverPod" -}}
{{- $component := .component }}
{{- $isNode := eq $component "node" }}
{{- $settings := include "atoll.nodeSettings" . }}
{{- with .root }}
{{- $v := .Values }}
{{- $own := ternary $v.nodes $v.gateways $isNode }}
{{- $name := include "atoll.name" . }}
{{- $host := ternary (printf "$(POD_NAME).%s" (include "atoll.nodeDomain" .)) "$(POD_IP)" $isNode -}}
metadata:
  labels:
    {{- include "atoll.selector" . | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
    {{- with $own.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    # The settings are part of the pod, so a pod of the old revision restarts with the old ones.
    atoll/settings: {{ toJson $settings }}
    {{- with $own.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- include "atoll.podBasics" . | nindent 2 }}
  serviceAccountName: {{ $name }}-{{ $component }}
  terminationGracePeriodSeconds: {{ add (ternary $v.nodes.stopWithinSeconds 0 $isNode) 50 }}
  topologySpreadConstraints:
    {{- $known := include "atoll.topologyKey" . }}
    {{- range $key := list ($known | default "topology.kubernetes.io/zone") "kubernetes.io/hostname" | uniq }}
    {{- /* No pod would start if no machine had a label that is required. While a zone is down, its gateways
    should start elsewhere; the volumes of its nodes could not follow. */}}
    - topologyKey: {{ $key }}
      maxSkew: 1
      whenUnsatisfiable: {{ and $isNode (eq $key $known) | ternary "DoNotSchedule" "ScheduleAnyway" }}
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels:
          {{- include "atoll.selector" $.root | nindent 10 }}
          app.kubernetes.io/component: {{ $component }}
    {{- end }}
  {{- range $key := list "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
  {{- with get $own $key }}
  {{ $key }}: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  containers:
    - {{- include "atoll.containerBasics" . | nindent 6 }}
      command: [atoll, serve, --config, /etc/atoll/settings/{{ $component }}.toml]
      env:
        - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
        - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
        - { name: MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
        - { name: ATOLL_NODE__NAME, value: '"$(POD_NAME)"' }
        - { name: {{ ternary "ATOLL_KUBERNETES__MACHINE" "ATOLL_NODE__ZONE" $v.zones.readFromNodes }}, value: '"$(MACHINE)"' }
        {{- range $index, $listener := list "GRPC" "HTTP" "PEER" "LINK" }}
        - { name: ATOLL_ADVERTISE__{{ $listener }}, value: "{{ $host }}:{{ add 6570 $index }}" }
        {{- end }}
        # Gossip resolves its own address once, and DNS may still have that of the previous pod.
        - { name: ATOLL_ADVERTISE__GOSSIP, value: "$(POD_IP):6574" }
        {{- with $v.env }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with $v.envFrom }}
      envFrom: {{- toYaml . | nindent 8 }}
      {{- end }}
      ports:
        - { name: grpc, containerPort: 6570 }
        - { name: http, containerPort: 6571 }
        - { name: peer, containerPort: 6572 }
        - { name: link, containerPort: 6573, protocol: UDP }
        - { name: gossip, containerPort: 6574, protocol: UDP }
        - { name: probes, containerPort: 6575 }
      livenessProbe:
        httpGet: { path: /healthz, port: probes }
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      # Updates and evictions go on to the next node when this one is in sync.
      readinessProbe:
        httpGet: { path: /syncz, port: probes }
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 2
      {{- if ne $isNode $v.gateways.enabled }}
      # The Service sends new connections to a pod for a moment after its deletion.
      lifecycle:
        preStop:
          sleep: { seconds: 5 }
      {{- end }}
      resources: {{- toYaml $own.resources | nindent 8 }}
      volumeMounts:
        - { name: data, mountPath: /var/lib/atoll }
        - { name: temporary, mountPath: /tmp }
        - { name: settings, mountPath: /etc/atoll/settings, readOnly: true }
        - { name: join, mountPath: /etc/atoll/join, readOnly: true }
        {{- if and $isNode $v.cluster.initialSecret }}
        - { name: initial, mountPath: /etc/atoll/initial, readOnly: true }
        {{- end }}
        {{- include "atoll.credentialMounts" $v | nindent 8 }}
  volumes:
    {{- if not $isNode }}
    - { name: data, emptyDir: {} }
    {{- end }}
    - { name: temporary, emptyDir: {} }
    - name: settings
      projected:
        sources:
          - configMap: { name: {{ $name }}, items: [{ key: cluster.toml, path: cluster.toml }] }
          - downwardAPI:
              items: [{ path: {{ $component }}.toml, fieldRef: { fieldPath: "metadata.annotations['atoll/settings']" } }]
    - name: join
      secret:
        {{- if $isNode }}
        secretName: {{ $v.join.tokenSecret | default $name | quote }}
        items: [{ key: join-token, path: token }]
        # The first node starts without it, and then writes it.
        optional: {{ empty $v.join.tokenSecret }}
        {{- else }}
        secretName: {{ $name }}
        items: [{ key: gateway-join-token, path: token }]
        {{- end }}
    {{- if and $isNode $v.cluster.initialSecret }}
    # It is needed only once, and can be deleted then.
    - { name: initial, secret: { secretName: {{ $v.cluster.initialSecret | quote }}, optional: true } }
    {{- end }}
    {{- include "atoll.credentialVolumes" $v | nindent 4 }}
{{- end }}
{{- end }}

{{/* The spec of a pod that runs `command` once, with the key `token` of the region's Secret. `env` replaces
variables of all pods. */}}
{{- define "atoll.commandPod" -}}
{{- $authority := include "atoll.authority" .root | fromYaml }}
{{- $v := .root.Values }}
{{- include "atoll.podBasics" .root }}
restartPolicy: Never
{{- range $key := list "nodeSelector" "tolerations" }}
{{- with get $v.gateways $key }}
{{ $key }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
containers:
  - {{- include "atoll.containerBasics" .root | nindent 4 }}
    command: {{ toJson .command }}
    env:
      - { name: ATOLL_GATEWAY, value: "https://{{ include "atoll.host" .root }}:6570" }
      - { name: ATOLL_TOKEN_FILE, value: /etc/atoll/client/token }
      - { name: ATOLL_CA_FILE, value: /etc/atoll/client/authority.pem }
      - { name: JOB_NAME, valueFrom: { fieldRef: { fieldPath: "metadata.labels['batch.kubernetes.io/job-name']" } } }
      {{- $replaced := dict }}
      {{- range .env }}{{ $_ := set $replaced .name true }}{{ end }}
      {{- range $v.env }}{{ if not (hasKey $replaced .name) }}{{ toYaml (list .) | nindent 6 }}{{ end }}{{ end }}
      {{- with .env }}{{ toYaml . | nindent 6 }}{{ end }}
    {{- with $v.envFrom }}
    envFrom: {{- toYaml . | nindent 6 }}
    {{- end }}
    resources: {{- toYaml .resources | nindent 6 }}
    volumeMounts:
      - { name: temporary, mountPath: /tmp }
      - { name: client, mountPath: /etc/atoll/client, readOnly: true }
volumes:
  - { name: temporary, emptyDir: {} }
  - name: client
    projected:
      sources:
        - secret: { name: {{ include "atoll.name" .root }}, items: [{ key: {{ .token }}, path: token }] }
        - secret: { name: {{ quote $authority.name }}, items: [{ key: {{ $authority.key }}, path: authority.pem }] }
{{- end }}
