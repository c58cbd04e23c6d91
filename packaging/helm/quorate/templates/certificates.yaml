{{- if and .Values.tls.enabled (not .Values.tls.secret) }}
{{- $root := . }}
{{- $name := include "quorate.name" . }}
{{- $issuer := .Values.tls.issuer.name | default (printf "%s-authority" $name) }}
# One certificate names all nodes. A node loads a renewed one by itself.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  secretName: {{ include "quorate.certificates" . }}
  {{- with include "quorate.nodeMark" . }}
  subject:
    organizationalUnits: [{{ quote . }}]
  {{- end }}
  dnsNames:
    - {{ $name }}.{{ .Release.Namespace }}.svc
    {{- range $number := until (int .Values.replicas) }}
    - {{ include "quorate.host" (dict "root" $root "number" $number) }}
    {{- end }}
  # Nodes are servers, and clients of each other.
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    name: {{ $issuer }}
    kind: {{ ternary .Values.tls.issuer.kind "Issuer" (ne .Values.tls.issuer.name "") }}
{{- if and (or (.Values.backup).enabled (.Values.restore).enabled) (not .Values.backup.tlsSecret) }}
---
# Backups are a client. With the certificate of the nodes, they could act as a member.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-backup
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-backup-certificate
  commonName: backup
  usages: [digital signature, client auth]
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    name: {{ $issuer }}
    kind: {{ ternary .Values.tls.issuer.kind "Issuer" (ne .Values.tls.issuer.name "") }}
{{- end }}
{{- if not .Values.tls.issuer.name }}
---
# The cluster's own authority. It signs the certificates of clients, too.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $issuer }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  ca:
    secretName: {{ $issuer }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $issuer }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $issuer }}
  secretName: {{ $issuer }}
  duration: 87600h
  privateKey:
    algorithm: ECDSA
  issuerRef:
    name: {{ $name }}-self-signed
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  selfSigned: {}
{{- end }}
{{- end }}
