{{- $selector := printf "{%s}" (include "piccolo.selector" .) }}
{{- $tls := dict "tls" .Values.tls.secretName "client-tls" .Values.tls.clientSecretName }}
{{- $secrets := merge (dict "backup-key" .Values.backup.keySecretName "backup-other-key" .Values.backup.otherKeySecretName) $tls }}
{{- $scheme := empty .Values.tls.secretName | ternary "HTTP" "HTTPS" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "piccolo.name" . }}
  labels: {{ $selector }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "piccolo.name" . }}-peers
  # No node is ready alone, so OrderedReady would wait forever. With Parallel, a rollout deletes a pod even
  # while another is down: the preStop hook then keeps it running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels: {{ $selector }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "piccolo.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $selector }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $selector }}
          {{- end }}
        {{- with .Values.zones.names }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: topology.kubernetes.io/zone, operator: In, values: {{ toJson . }}}
        {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if eq .Values.zones.spread "required" }}
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{ $selector }}
      initContainers:
        - name: reuse-volume
          {{- include "piccolo.container" . | nindent 10 }}
            {{- include "piccolo.clientEnv" . | nindent 12 }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "scripts/members.sh" | trim | nindent 14 }}
              {{- .Files.Get "scripts/reuse-volume.sh" | trim | nindent 14 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- with include "piccolo.mounts" (dict "secrets" $tls) }}
            {{- trim . | nindent 12 }}
            {{- end }}
      containers:
        - name: piccolo
          {{- include "piccolo.container" . | nindent 10 }}
            # Empty, and ignored, unless Kubernetes copies the machine's label to the pod.
            - name: PICCOLO_NODE_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            - name: PICCOLO_DISCOVERY_SECRET
              valueFrom:
                secretKeyRef: {name: {{ include "piccolo.authSecret" . }}, key: cluster-secret}
            {{- with $secret := .Values.backup.credentialsSecretName }}
            {{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
            - name: {{ . }}
              valueFrom:
                secretKeyRef: {name: {{ quote $secret }}, key: {{ . }}}
            {{- end }}
            {{- end }}
            - name: TMPDIR
              value: /tmp
            {{- include "piccolo.configEnv" . | trim | nindent 12 }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- range $name, $port := include "piccolo.ports" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: peer, containerPort: 19919}
          # /livez also answers while the node loads its data, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # With /readyz, one shard without a majority would take all pods out of the service.
          readinessProbe:
            httpGet: {path: /servez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    {{- .Files.Get "scripts/pre-stop.sh" | replace "\n\n" "\n" | trim | nindent 20 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            {{- with include "piccolo.mounts" (dict "secrets" $secrets "extra" .Values.extraVolumeMounts) }}
            {{- trim . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: {{ .Values.storage.tmpSize }}}
        {{- with include "piccolo.volumes" (dict "secrets" $secrets "extra" .Values.extraVolumes) }}
        {{- trim . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
