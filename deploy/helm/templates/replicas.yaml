# Tells the chart's jobs how many pods there are while no node answers.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "piccolo.name" . }}-replicas
  labels:
    {{- include "piccolo.selector" . | nindent 4 }}
data:
  replicas: "{{ .Values.replicas }}"
  {{- if .Values.tls.clientSecretName }}
  # The pods' hooks have one, so the next rollout may require it.
  clientCertificate: "true"
  {{- end }}
