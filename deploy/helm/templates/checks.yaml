{{- /* The rules that values.schema.json cannot express with a clear message. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" (include "piccolo.name" .)) }}
  {{- fail (printf "the name %s must start with a letter, and have no dot and at most 52 characters; choose another release name" (include "piccolo.name" .)) }}
{{- end }}
{{- if gt (int .Values.replicationFactor) (int .Values.replicas) }}
  {{- fail (printf "replicationFactor is %v, but replicas is only %v" .Values.replicationFactor .Values.replicas) }}
{{- end }}
{{- if not (has (int .Values.scaleDownTo) (list 0 (int .Values.replicas))) }}
  {{- fail (printf "scaleDownTo is %v, but replicas is %v; set it to the same number to remove nodes, or else to 0" .Values.scaleDownTo .Values.replicas) }}
{{- end }}
{{- if and (eq .Values.zones.spread "required") (has (len .Values.zones.names) (list 1 2)) }}
  {{- fail "zones.spread=required needs at least three zones in zones.names" }}
{{- end }}
{{- range $key, $value := omit .Values.backup "url" "intervalSeconds" "retentionHours" }}
  {{- if and $value (not $.Values.backup.url) }}
    {{- fail (printf "backup.%s has no effect without backup.url" $key) }}
  {{- end }}
{{- end }}
{{- if and .Values.backup.otherKeySecretName (not .Values.backup.keySecretName) }}
  {{- fail "backup.otherKeySecretName only decrypts; set backup.keySecretName too" }}
{{- end }}
{{- if and .Values.tls.clientSecretName (not .Values.tls.secretName) }}
  {{- fail "tls.clientSecretName has no effect without tls.secretName" }}
{{- end }}
{{- $volumes := list }}
{{- range .Values.extraVolumes }}
  {{- if has .name (concat $volumes (list "data" "tmp" "tls" "client-tls" "backup-key" "backup-other-key")) }}
    {{- fail (printf "extraVolumes: the name %s is taken; choose another" .name) }}
  {{- end }}
  {{- $volumes = append $volumes .name }}
{{- end }}
{{- $isMounted := false }}
{{- range .Values.extraVolumeMounts }}
  {{- if not (has .name $volumes) }}
    {{- fail (printf "extraVolumeMounts: %s is not in extraVolumes" .name) }}
  {{- end }}
  {{- $isMounted = or $isMounted (hasPrefix (printf "file://%s/" (clean .mountPath)) (printf "%s/" $.Values.backup.url)) }}
{{- end }}
{{- if and (hasPrefix "file:" .Values.backup.url) (not $isMounted) }}
  {{- fail "backup.url must be s3://BUCKET/PREFIX, or a directory in extraVolumeMounts that all pods share" }}
{{- end }}
{{- with (.Values.tiering).diskLimit }}
  {{- $volume := $.Values.tiering.volumeSize | default $.Values.storage.size }}
  {{- $needed := include "piccolo.bytes" $.Values.resources.limits.memory | mul 3 | add (include "piccolo.bytes" .) }}
  {{- if gt $needed (include "piccolo.bytes" $volume | int64) }}
    {{- fail (printf "tiering.diskLimit=%s needs volumes of %vGi, with three times the memory limit for the log and snapshots, but they have %s; raise storage.size, or enlarge the claims and set tiering.volumeSize" . (divf $needed 1073741824 | ceil) $volume) }}
  {{- end }}
{{- end }}
{{- $millis := dict }}
{{- range $kind, $amounts := .Values.resources }}
  {{- $cpu := toString $amounts.cpu }}
  {{- $_ := set $millis $kind (mulf (trimSuffix "m" $cpu) (hasSuffix "m" $cpu | ternary 1 1000)) }}
{{- end }}
{{- if and $millis.limits $millis.requests (gt $millis.requests $millis.limits) }}
  {{- fail (printf "resources.requests.cpu is %v, which exceeds resources.limits.cpu; lower it too" .Values.resources.requests.cpu) }}
{{- end }}
