{{/* A Kubernetes quantity in bytes. */}}
{{- define "piccolo.bytes" -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) }}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit) | int64 }}
{{- end }}

{{/* The configuration keys that follow from the values. None depends on `replicas`, so scaling restarts no pod. */}}
{{- define "piccolo.keys" -}}
{{- $any := has "IPv6" .Values.ipFamilies | ternary "::" "0.0.0.0" | quote -}}
cluster.shards: "{{ .Values.shards }}"
cluster.replicas: "{{ .Values.replicationFactor }}"
discovery.hosts: $(SERVICE)-0.$(PEERS),$(SERVICE)-1.$(PEERS),$(SERVICE)-2.$(PEERS)
discovery.advertise: $(PICCOLO_NODE_NAME).$(PEERS)
discovery.bind_host: {{ $any }}
redis.bind_host: {{ $any }}
redis.unix_socket: /tmp/piccolo.sock
http.bind_host: {{ $any }}
http.allowed_hosts: $(SERVICE),$(SERVICE).$(NAMESPACE),$(SERVICE).$(NAMESPACE).svc,$(SERVICE).$(NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- if .Values.tls.secretName }}
tls.cert_file: /tls/tls.crt
tls.key_file: /tls/tls.key
{{- if .Values.tls.clientSecretName }}
tls.ca_file: /client-tls/ca.crt
tls.peer_ca_file: /tls/ca.crt
tls.client_auth: {{ .Values.tls.clientAuth | default "required" }}
{{- else }}
tls.ca_file: /tls/ca.crt
{{- end }}
discovery.tls: {{ .Values.tls.mode }}
redis.tls_port: "6380"
redis.plaintext: "{{ eq .Values.tls.mode "optional" }}"
http.tls: "true"
{{- end }}
{{- with (.Values.tiering).diskLimit }}
tiering.disk_limit: "{{ include "piccolo.bytes" . }}"
{{- end }}
{{- with .Values.backup }}
{{- if .url }}
backup.url: {{ quote .url }}
backup.endpoint: {{ quote .endpoint }}
backup.region: {{ quote .region }}
backup.retention_hours: "{{ .retentionHours }}"
{{- /* An older image does not know the key. */}}
{{- if ne (.intervalSeconds | default 5 | int) 5 }}
backup.interval_seconds: "{{ .intervalSeconds }}"
{{- end }}
{{- end }}
{{- if .keySecretName }}
backup.key_file: /backup-key/key
{{- end }}
{{- if .otherKeySecretName }}
backup.other_key_file: /backup-other-key/key
{{- end }}
{{- end }}
{{- end }}

{{/* Those keys and the ones in `config`, as environment variables. */}}
{{- define "piccolo.configEnv" -}}
{{- $keys := include "piccolo.keys" . | fromYaml }}
{{- $fixed := list "node.name" "node.zone" "node.data_dir" "discovery.bind_port" "discovery.secret" "redis.bind_port" "redis.password" "http.bind_port" "http.enabled" "http.tls" "tls.client_auth" "tiering.disk_limit" }}
{{- range $section, $table := .Values.config }}
  {{- range $name, $value := $table }}
    {{- $key := printf "%s.%s" $section $name }}
    {{- /* toJson keeps large numbers out of exponent notation. Kubernetes reads $$ as $. */}}
    {{- $text := kindIs "string" $value | ternary $value (toJson $value) }}
    {{- $text = kindIs "slice" $value | ternary (join "," $value) $text | replace "$" "$$" }}
    {{- if eq $key "http.allowed_hosts" }}
      {{- $text = printf "%s,%s" (get $keys $key) $text }}
    {{- else if or (hasKey $keys $key) (has $key $fixed) }}
      {{- fail (printf "config.%s is managed by the chart; see values.yaml" $key) }}
    {{- end }}
    {{- $_ := set $keys $key $text }}
  {{- end }}
{{- end }}
{{- range $variable := .Values.extraEnv }}
  {{- range $key := concat (keys $keys) $fixed }}
    {{- if eq $variable.name (printf "PICCOLO_%s" $key | replace "." "_" | replace "-" "_" | upper) }}
      {{- fail (printf "extraEnv: %s is managed by the chart, or set in config; see values.yaml" $variable.name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $key, $text := $keys }}
- name: PICCOLO_{{ $key | replace "." "_" | replace "-" "_" | upper }}
  value: {{ quote $text }}
{{- end }}
{{- end }}
