{{- define "piccolo.service" -}}
selector:
  {{- include "piccolo.selector" . | nindent 2 }}
ipFamilies: {{ toJson .Values.ipFamilies }}
ipFamilyPolicy: {{ eq (len .Values.ipFamilies) 1 | ternary "SingleStack" "RequireDualStack" }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "piccolo.name" . }}
  labels:
    {{- include "piccolo.selector" . | nindent 4 }}
spec:
  {{- include "piccolo.service" . | nindent 2 }}
  ports:
    {{- range $name, $port := include "piccolo.ports" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "piccolo.name" . }}-peers
  labels:
    {{- include "piccolo.selector" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  {{- include "piccolo.service" . | nindent 2 }}
  clusterIP: None
  # Nodes must resolve each other in order to become ready.
  publishNotReadyAddresses: true
  ports:
    - {name: peer, port: 19919, targetPort: peer}
    - {name: http, port: 8379, targetPort: http}
---
# Resolves only while some pod is ready and not terminating. The preStop hook looks it up.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "piccolo.name" . }}-ready
  labels:
    {{- include "piccolo.selector" . | nindent 4 }}
spec:
  {{- include "piccolo.service" . | nindent 2 }}
  clusterIP: None
  ports:
    - {name: peer, port: 19919, targetPort: peer}
