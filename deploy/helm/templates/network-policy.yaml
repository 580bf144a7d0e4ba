{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "piccolo.name" . }}
  labels:
    {{- include "piccolo.selector" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "piccolo.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "piccolo.selector" . | nindent 14 }}
    # Both client ports, because pods differ while a rollout changes the TLS mode.
    - ports:
        - port: 6379
        - port: 6380
        {{- range omit (include "piccolo.ports" . | fromYaml) "redis" "redis-tls" }}
        - port: {{ . }}
        {{- end }}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "piccolo.name" . }}-scale-down
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: 8379}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
