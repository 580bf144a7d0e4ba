# Three nodes. Create the secret `piccolo` and set the image first; see docs/deployment.md.
apiVersion: v1
kind: Service
metadata:
  name: piccolo
spec:
  selector: {app.kubernetes.io/name: piccolo}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: http, port: 8379, targetPort: http}
---
apiVersion: v1
kind: Service
metadata:
  name: piccolo-peers
spec:
  clusterIP: None
  # Nodes must resolve each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: piccolo}
  ports:
    - {name: peer, port: 19919, targetPort: peer}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: piccolo
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: piccolo}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: piccolo
spec:
  replicas: 3
  serviceName: piccolo-peers
  # No node is ready before all have met, so OrderedReady would wait forever.
  # Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: piccolo}
  template:
    metadata:
      labels: {app.kubernetes.io/name: piccolo}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: piccolo}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: piccolo}
      containers:
        - name: piccolo
          image: piccolo:0.1.0
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: PICCOLO_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Empty, and ignored, unless Kubernetes copies the machine's label to the pod.
            - name: PICCOLO_NODE_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            # Leave this list unchanged when scaling up.
            - name: PICCOLO_DISCOVERY_HOSTS
              value: >-
                piccolo-0.piccolo-peers.$(NAMESPACE).svc,
                piccolo-1.piccolo-peers.$(NAMESPACE).svc,
                piccolo-2.piccolo-peers.$(NAMESPACE).svc
            - name: PICCOLO_DISCOVERY_ADVERTISE
              value: $(PICCOLO_NODE_NAME).piccolo-peers.$(NAMESPACE).svc
            - name: PICCOLO_DISCOVERY_BIND_HOST
              value: 0.0.0.0
            - name: PICCOLO_DISCOVERY_SECRET
              valueFrom:
                secretKeyRef: {name: piccolo, key: cluster-secret}
            - name: PICCOLO_REDIS_PASSWORD
              valueFrom:
                secretKeyRef: {name: piccolo, key: password}
            # For `kubectl exec piccolo-0 -- piccolo status`.
            - name: PICCOLO_PASSWORD
              value: $(PICCOLO_REDIS_PASSWORD)
            - name: PICCOLO_HTTP_ALLOWED_HOSTS
              value: piccolo,piccolo.$(NAMESPACE),piccolo.$(NAMESPACE).svc,piccolo.$(NAMESPACE).svc.cluster.local
            - name: PICCOLO_LOG_FORMAT
              value: json
          ports:
            - {name: redis, containerPort: 6379}
            - {name: http, containerPort: 8379}
            - {name: peer, containerPort: 19919}
          # /livez also answers while the node loads its data, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            # Gives the service time to stop sending new connections here.
            preStop:
              exec:
                command: [sleep, "3"]
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            # The memory guard derives the data limit from this.
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
