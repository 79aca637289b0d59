{{- if .Values.checkSettings }}
{{- $v := .Values }}
# Lets the new image check the new settings. If that fails, Helm stops before it has changed anything.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "atoll.name" . }}-check-settings
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # A pod whose image or Secret does not exist would wait for ever.
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels:
        {{- include "atoll.selector" . | nindent 8 }}
        app.kubernetes.io/component: check-settings
      annotations:
        {{- range list "node" "gateway" }}
        atoll/{{ . }}-settings: {{ include "atoll.nodeSettings" (dict "root" $ "component" .) | toJson }}
        {{- end }}
    spec:
      {{- include "atoll.podBasics" . | nindent 6 }}
      restartPolicy: Never
      {{- range $key := list "nodeSelector" "tolerations" }}
      {{- with get $v.nodes $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - {{- include "atoll.containerBasics" . | nindent 10 }}
          command: [sh, -ec, "for file in /etc/atoll/settings/*.toml; do atoll serve --check --config $file; done"]
          env:
            - { name: ATOLL_NODE__NAME, value: '"check"' }
            {{- with $v.env }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with $v.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: settings, mountPath: /etc/atoll/settings, readOnly: true }
            {{- include "atoll.credentialMounts" $v | nindent 12 }}
      volumes:
        - name: settings
          downwardAPI:
            items:
              {{- range list "node" "gateway" }}
              - { path: {{ . }}.toml, fieldRef: { fieldPath: "metadata.annotations['atoll/{{ . }}-settings']" } }
              {{- end }}
        {{- include "atoll.credentialVolumes" $v | nindent 8 }}
{{- end }}
