{{/* The name of the objects. It contains "piccolo", as the alert rules expect of the Prometheus job. */}}
{{- define "piccolo.name" -}}
{{ .Release.Name }}{{ if not (contains "piccolo" .Release.Name) }}-piccolo{{ end }}
{{- end }}

{{/* A StatefulSet's selector is immutable, so this stays the one label of the 0.2.0 manifest. */}}
{{- define "piccolo.selector" -}}
app.kubernetes.io/name: {{ include "piccolo.name" . }}
{{- end }}

{{- define "piccolo.authSecret" -}}
{{ .Values.auth.secretName | default (include "piccolo.name" .) | quote }}
{{- end }}

{{/* The ports for clients, by name. */}}
{{- define "piccolo.ports" -}}
http: 8379
{{- if or (not .Values.tls.secretName) (eq .Values.tls.mode "optional") }}
redis: 6379
{{- end }}
{{- if .Values.tls.secretName }}
redis-tls: 6380
{{- end }}
{{- range $key, $port := pick (.Values.config.redis | default dict) "cluster_port" "sentinel_port" }}
{{- if int $port }}
{{ trimSuffix "_port" $key }}: {{ $port }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that the nodes' pods share with that of the scale-down job. */}}
{{- define "piccolo.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields of every container. The caller may append to `env`. */}}
{{- define "piccolo.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | toJson | trimAll `"` | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
env:
  - name: NAMESPACE
    valueFrom:
      fieldRef: {fieldPath: metadata.namespace}
  - name: PICCOLO_NODE_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  - name: SERVICE
    value: {{ include "piccolo.name" . }}
  - name: PEERS
    value: $(SERVICE)-peers.$(NAMESPACE).svc
  - name: PICCOLO_REDIS_PASSWORD
    valueFrom:
      secretKeyRef: {name: {{ include "piccolo.authSecret" . }}, key: password}
  - name: PICCOLO_PASSWORD
    value: $(PICCOLO_REDIS_PASSWORD)
  {{- if .Values.tls.clientSecretName }}
  - name: CLIENT_CERTIFICATE
    value: --cert /client-tls/tls.crt --key /client-tls/tls.key
  {{- end }}
{{- end }}

{{/* The volumes of `secrets`, a map from a volume's name to that of its secret, and the list `extra`. */}}
{{- define "piccolo.volumes" -}}
{{- range $name, $secret := .secrets }}
{{- if $secret }}
- name: {{ $name }}
  secret: {secretName: {{ quote $secret }}}
{{- end }}
{{- end }}
{{- range .extra }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* Their mounts. */}}
{{- define "piccolo.mounts" -}}
{{- range $name, $secret := .secrets }}
{{- if $secret }}
- {name: {{ $name }}, mountPath: /{{ $name }}, readOnly: true}
{{- end }}
{{- end }}
{{- range .extra }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The variables of scripts/members.sh. */}}
{{- define "piccolo.clientEnv" -}}
- name: CLIENT_PORT
{{- if .Values.tls.secretName }}
  value: "6380"
- name: CLIENT_OPTIONS
  value: --cacert /tls/ca.crt --sni $(SERVICE).$(NAMESPACE).svc
{{- else }}
  value: "6379"
{{- end }}
{{- end }}
