{{/* Where the backups are. */}}
{{- define "quorate.backup.place" -}}
{{- if eq (empty .Values.backup.url) (empty .Values.backup.volume) }}
{{- fail "backups need a place: set either backup.volume or backup.url" }}
{{- end }}
{{- .Values.backup.url | default "/backup/quorate" }}
{{- end }}

{{/* A container that runs `quorate backup` with .args. */}}
{{- define "quorate.backup.container" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $nodes := list }}
{{- range $number := until (int $values.replicas) }}
{{- $nodes = append $nodes (printf "%s:7400" (include "quorate.host" (dict "root" $root "number" $number))) }}
{{- end -}}
- name: {{ first .args }}
  image: "{{ $values.image.repository }}:{{ $values.image.tag | default $root.Chart.AppVersion }}"
  imagePullPolicy: {{ $values.image.pullPolicy }}
  args: {{ toJson (prepend .args "backup") }}
  {{- with $values.backup.urlSecret }}
  envFrom:
    - secretRef: {name: {{ . | quote }}}
  {{- end }}
  env:
    - name: QUORATE_URL
      value: quorate://{{ join "," $nodes }}
    - name: TMPDIR
      value: /scratch
    {{- with $values.backup.keySecret }}
    - name: QUORATE_BACKUP_PASSPHRASE
      valueFrom:
        secretKeyRef: {name: {{ . | quote }}, key: passphrase}
    {{- end }}
    {{- with $values.backup.loginSecret }}
    - name: QUORATE_USER
      valueFrom:
        secretKeyRef: {name: {{ . | quote }}, key: username}
    - name: QUORATE_PASSWORD
      valueFrom:
        secretKeyRef: {name: {{ . | quote }}, key: password}
    {{- end }}
    {{- if $values.tls.enabled }}
    - name: QUORATE_TLS_CERTIFICATE
      value: /etc/quorate-client/tls.crt
    - name: QUORATE_TLS_KEY
      value: /etc/quorate-client/tls.key
    - name: QUORATE_TLS_AUTHORITY
      value: /etc/quorate-client/ca.crt
    {{- end }}
  resources: {{- toYaml $values.backup.resources | nindent 4 }}
  terminationMessagePolicy: FallbackToLogsOnError
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities:
      drop: [ALL]
  volumeMounts:
    - name: scratch
      mountPath: /scratch
    {{- if $values.backup.volume }}
    - name: backups
      mountPath: /backup
    {{- end }}
    {{- if $values.tls.enabled }}
    - name: certificate
      mountPath: /etc/quorate-client
    {{- end }}
{{- end }}

{{/* The pod of a backup or a restore, up to its containers. */}}
{{- define "quorate.backup.pod" -}}
{{- $labels := dict "app.kubernetes.io/name" (printf "%s-backup" .Chart.Name) "app.kubernetes.io/instance" .Release.Name -}}
metadata:
  # Not the labels of the nodes: the Services and the disruption budget would count this pod.
  labels: {{- toYaml (merge $labels .Values.podLabels) | nindent 4 }}
spec:
  restartPolicy: Never
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 7400
    runAsGroup: 7400
    fsGroup: 7400
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  {{- with .Values.nodeSelector }}
  nodeSelector: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations: {{- toYaml . | nindent 4 }}
  {{- end }}
  volumes:
    - name: scratch
      {{- toYaml (.Values.backup.scratch | default (dict "emptyDir" dict)) | nindent 6 }}
    {{- with .Values.backup.volume }}
    - name: backups
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- if .Values.tls.enabled }}
    {{- if and .Values.tls.secret (not .Values.backup.tlsSecret) }}
    {{- fail "with tls.secret, backups need a client's certificate in backup.tlsSecret" }}
    {{- end }}
    - name: certificate
      secret:
        secretName: {{ .Values.backup.tlsSecret | default (printf "%s-backup-certificate" (include "quorate.name" .)) }}
        defaultMode: 0440
    {{- else if .Values.backup.tlsSecret }}
    {{- fail "backup.tlsSecret needs tls.enabled" }}
    {{- end }}
{{- end }}
