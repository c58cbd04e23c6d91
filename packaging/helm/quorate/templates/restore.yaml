{{- if (.Values.restore).enabled }}
{{- $restore := list "restore" (include "quorate.backup.place" .) "--timeout=300" }}
{{- with .Values.restore.id }}{{ $restore = append $restore (printf "--backup=%s" .) }}{{ end }}
{{- if .Values.restore.handover }}{{ $restore = append $restore "--handover" }}{{ end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" . }}-restore
  namespace: {{ .Release.Namespace }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # As a hook it runs once: an upgrade neither starts it again nor stops it.
    helm.sh/hook: post-install
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  # Another try goes on with an interrupted restore. It changes no cluster that has other data.
  backoffLimit: 4
  template:
    {{- include "quorate.backup.pod" . | nindent 4 }}
      containers:
        {{- include "quorate.backup.container" (dict "root" . "args" $restore) | nindent 8 }}
{{- end }}
