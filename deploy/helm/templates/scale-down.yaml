{{- /* A rollback runs the job as rendered for the old revision, so it gets one without a confirmation or a lookup. */}}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "piccolo.name" .) | dig "spec" "replicas" 0 }}
{{- $upgrade := dict "name" "scale-down" "hook" "pre-upgrade" "confirmed" .Values.scaleDownTo "current" $current }}
{{- $rollback := dict "name" "rollback" "hook" "pre-rollback" "confirmed" 0 "current" 0 }}
{{- $tls := dict "tls" .Values.tls.secretName "client-tls" .Values.tls.clientSecretName }}
{{- range $job := list $upgrade $rollback }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "piccolo.name" . }}-{{ $job.name }}
  annotations:
    helm.sh/hook: {{ $job.hook }}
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
            - name: CURRENT_REPLICAS
              {{- if $job.current }}
              value: "{{ $job.current }}"
              {{- else }}
              valueFrom:
                configMapKeyRef: {name: {{ include "piccolo.name" . }}-replicas, key: replicas, optional: true}
              {{- end }}
            - name: SCALE_DOWN_TO
              value: "{{ $job.confirmed }}"
            - name: TLS_MODE
              value: {{ empty .Values.tls.secretName | ternary "off" .Values.tls.mode | quote }}
            - name: HAS_CLIENT_CERTIFICATE
              valueFrom:
                configMapKeyRef: {name: {{ include "piccolo.name" . }}-replicas, key: clientCertificate, optional: true}
            - name: PICCOLO_DISCOVERY_SECRET
              valueFrom:
                secretKeyRef: {name: {{ include "piccolo.authSecret" . }}, key: cluster-secret}
            {{- /* Without the backup, whose secrets the job does not get. */}}
            {{- include "piccolo.configEnv" (dict "Values" (omit .Values "backup")) | trim | nindent 12 }}
            {{- range .Values.extraEnv }}
            {{- if not (regexMatch "^(AWS|PICCOLO_BACKUP)_" .name) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          command:
            - sh
            - -c
            - |
              {{- if eq $job.name "rollback" }}
              trap '[ $? = 0 ] || echo "Helm blocks upgrades until you roll back to the revision that helm history lists as deployed" >&2' EXIT
              {{- else }}
              # With `helm template`, this job may run before anything is installed.
              CURRENT_REPLICAS=${CURRENT_REPLICAS:-0}
              piccolo --check || exit
              {{- end }}
              {{- .Files.Get "scripts/check-tls.sh" | trim | nindent 14 }}
              {{- .Files.Get "scripts/members.sh" | trim | nindent 14 }}
              {{- .Files.Get "scripts/scale-down.sh" | trim | nindent 14 }}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {cpu: 500m, memory: 128Mi}
          {{- with include "piccolo.mounts" (dict "secrets" $tls "extra" .Values.extraVolumeMounts) }}
          volumeMounts:
            {{- trim . | nindent 12 }}
          {{- end }}
      {{- with include "piccolo.volumes" (dict "secrets" $tls "extra" .Values.extraVolumes) }}
      volumes:
        {{- trim . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
