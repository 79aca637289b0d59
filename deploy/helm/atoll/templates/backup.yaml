{{- if .Values.backup.schedule }}
{{- $name := include "atoll.name" . }}
{{- $folder := printf "%s/$(JOB_NAME)" (trimSuffix "/" .Values.backup.url) }}
{{- $command := list "atoll" "backup" "--to" $folder "--verify" }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "atoll.labels" $ | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Another attempt of a job has the same folder, and resumes.
      backoffLimit: 4
      activeDeadlineSeconds: {{ int .Values.backup.deadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "atoll.selector" $ | nindent 12 }}
            app.kubernetes.io/component: backup
            {{- with .Values.backup.podLabels }}{{ toYaml . | nindent 12 }}{{ end }}
        spec:
          serviceAccountName: {{ $name }}-backup
          automountServiceAccountToken: false
          {{- include "atoll.commandPod" (dict "root" . "command" $command "token" "admin-token" "resources" .Values.backup.resources "env" .Values.backup.env) | nindent 10 }}
{{- end }}
