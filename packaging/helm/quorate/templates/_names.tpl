{{/* The name of the cluster, and the beginning of its nodes' names. */}}
{{- define "quorate.name" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-{{ .Chart.Name }}{{ end }}
{{- end }}

{{/* The host name of the node with a number. It stays the same when the pod gets another address. */}}
{{- define "quorate.host" -}}
{{- $name := include "quorate.name" .root -}}
{{ $name }}-{{ .number }}.{{ $name }}-nodes.{{ .root.Release.Namespace }}.svc
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "quorate.nodeMark" -}}
{{ .Values.tls.nodeMark | default (ternary "" "quorate-node" (not (empty (or .Values.tls.secret .Values.tls.issuer.name)))) }}
{{- end }}

{{- define "quorate.certificates" -}}
{{ .Values.tls.secret | default (printf "%s-certificate" (include "quorate.name" .)) }}
{{- end }}
