{{- $root := . }}
{{- $name := include "quorate.name" . }}
{{- $disks := list }}
{{- range .Values.fileDisks }}{{ $disks = append $disks (printf "/mnt/files/%s" .name) }}{{ end }}
{{- if and $disks .Values.settings.file_disks }}
{{- fail "set either fileDisks or settings.file_disks" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
{{- range $number := until (int .Values.replicas) }}
  {{- $node := printf "%s-%d" $name $number }}
  {{- $address := printf "%s:7400" (include "quorate.host" (dict "root" $root "number" $number)) }}
  {{- $settings := dict
      "name" $node
      "data_dir" "/var/lib/quorate/data"
      "listen" "0.0.0.0:7400"
      "advertise" $address
      "http" "0.0.0.0:7500"
      "token" (printf "%s/%s" $root.Release.Namespace $name)
  }}
  {{- $others := list }}
  {{- $founders := list }}
  {{- range $other := until (int $root.Values.founders) }}
    {{- $host := include "quorate.host" (dict "root" $root "number" $other) }}
    {{- $founders = append $founders (printf "%s-%d=%s:7400" $name $other $host) }}
    {{- if ne $other $number }}{{ $others = append $others (printf "%s:7400" $host) }}{{ end }}
  {{- end }}
  {{- if or (ge $number (int $root.Values.founders)) (has $node $root.Values.rejoin) }}
    {{- $_ := set $settings "join" $others }}
  {{- else }}
    {{- $_ := set $settings "peers" $founders }}
  {{- end }}
  {{- if $disks }}
    {{- $_ := set $settings "file_disks" $disks }}
  {{- end }}
  {{- if not $root.Values.tls.enabled }}
    {{- $_ := set $settings "insecure" true }}
  {{- end }}
  {{ $node }}.toml: |
    {{- range $key, $value := merge (deepCopy $root.Values.settings) $settings }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}
    {{- if $root.Values.tls.enabled }}

    [tls]
    certificate = "/etc/quorate-tls/tls.crt"
    key = "/etc/quorate-tls/tls.key"
    authority = "/etc/quorate-tls/ca.crt"
    {{- with include "quorate.nodeMark" $root }}
    node_mark = {{ toJson . }}
    {{- end }}
    {{- end }}
{{- end }}
