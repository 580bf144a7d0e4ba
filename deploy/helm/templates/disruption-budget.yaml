apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "piccolo.name" . }}
  labels:
    {{- include "piccolo.selector" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "piccolo.selector" . | nindent 6 }}
