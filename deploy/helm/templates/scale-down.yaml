apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "piccolo.name" . }}-scale-down
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ include "piccolo.name" . }}-scale-down
    spec:
      {{- include "piccolo.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale-down
          {{- include "piccolo.container" . | nindent 10 }}
            {{- include "piccolo.clientEnv" . | nindent 12 }}
            - name: REPLICAS
              value: "{{ .Values.replicas }}"
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "scripts/members.sh" | trim | nindent 14 }}
              {{- .Files.Get "scripts/scale-down.sh" | trim | nindent 14 }}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {cpu: 500m, memory: 128Mi}
      {{- with .Values.tls.secretName }}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: {{ quote . }}}
      {{- end }}
