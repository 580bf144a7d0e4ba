---
# Source: piccolo/templates/disruption-budget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: piccolo
  labels:
    app.kubernetes.io/name: piccolo
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: piccolo

---
# Source: piccolo/templates/replicas.yaml
# Tells the chart's jobs how many pods there are while no node answers.
apiVersion: v1
kind: ConfigMap
metadata:
  name: piccolo-replicas
  labels:
    app.kubernetes.io/name: piccolo
data:
  replicas: "3"

---
# Source: piccolo/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: piccolo
  labels:
    app.kubernetes.io/name: piccolo
spec:
  selector:
    app.kubernetes.io/name: piccolo
  ipFamilies: ["IPv4"]
  ipFamilyPolicy: SingleStack
  ports:
    - {name: http, port: 8379, targetPort: http}
    - {name: redis, port: 6379, targetPort: redis}
---
# Source: piccolo/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: piccolo-peers
  labels:
    app.kubernetes.io/name: piccolo
    app.kubernetes.io/component: peers
spec:
  selector:
    app.kubernetes.io/name: piccolo
  ipFamilies: ["IPv4"]
  ipFamilyPolicy: SingleStack
  clusterIP: None
  # Nodes must resolve each other in order to become ready.
  publishNotReadyAddresses: true
  ports:
    - {name: peer, port: 19919, targetPort: peer}
    - {name: http, port: 8379, targetPort: http}
---
# Source: piccolo/templates/services.yaml
# Resolves only while some pod is ready and not terminating. The preStop hook looks it up.
apiVersion: v1
kind: Service
metadata:
  name: piccolo-ready
  labels:
    app.kubernetes.io/name: piccolo
spec:
  selector:
    app.kubernetes.io/name: piccolo
  ipFamilies: ["IPv4"]
  ipFamilyPolicy: SingleStack
  clusterIP: None
  ports:
    - {name: peer, port: 19919, targetPort: peer}

---
# Source: piccolo/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: piccolo
  labels: {app.kubernetes.io/name: piccolo}
spec:
  replicas: 3
  serviceName: piccolo-peers
  # No node is ready alone, so OrderedReady would wait forever. With Parallel, a rollout deletes a pod even
  # while another is down: the preStop hook then keeps it running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: piccolo}
  template:
    metadata:
      labels: {app.kubernetes.io/name: piccolo}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 900
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: piccolo}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: piccolo}
      initContainers:
        - name: reuse-volume
          image: "piccolo:0.5.0"
          imagePullPolicy: IfNotPresent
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
              value: piccolo
            - name: PEERS
              value: $(SERVICE)-peers.$(NAMESPACE).svc
            - name: PICCOLO_REDIS_PASSWORD
              valueFrom:
                secretKeyRef: {name: "piccolo", key: password}
            - name: PICCOLO_PASSWORD
              value: $(PICCOLO_REDIS_PASSWORD)
            - name: CLIENT_PORT
              value: "6379"
          command:
            - sh
            - -c
            - |
              # Prints the options that reach the pod with that ordinal.
              connection_to() {
                echo "-u $SERVICE-$1.$PEERS:$CLIENT_PORT $CLIENT_OPTIONS $CLIENT_CERTIFICATE"
              }
              # Prints a line "NAME ID" for each node that the pod with that ordinal knows.
              list_members() {
                piccolo status $(connection_to "$1") | awk -v name="^$SERVICE-[0-9]+ " '$0 ~ name {print $1, $2}'
              }
              # Sets $members to the list of a ready node, and $connection to the options that reach it.
              find_members() {
                for seed in 0 1 2; do
                  connection=$(connection_to $seed)
                  piccolo health $connection >/dev/null || continue
                  members=$(list_members $seed)
                  if [ -n "$members" ]; then return 0; fi
                done
                return 1
              }
              # A removed node cannot rejoin, so a volume retained from a scale-down must start empty.
              if [ "${PICCOLO_NODE_NAME##*-}" -ge 3 ] && [ -d /data/node-19919 ] && find_members &&
                ! echo "$members" | grep -q "^$PICCOLO_NODE_NAME "; then
                echo "$PICCOLO_NODE_NAME is no longer a member; moving its data to /data/removed"
                # After `piccolo recover`, this or an earlier directory may hold the only copy of some writes.
                mkdir -p /data/removed && target=$(mktemp -d "/data/removed/$(date -u +%Y%m%dT%H%M%SZ)-XXXX") &&
                  mv /data/node-19919 "$target"
              fi
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
          volumeMounts:
            - {name: data, mountPath: /data}
      containers:
        - name: piccolo
          image: "piccolo:0.5.0"
          imagePullPolicy: IfNotPresent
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
              value: piccolo
            - name: PEERS
              value: $(SERVICE)-peers.$(NAMESPACE).svc
            - name: PICCOLO_REDIS_PASSWORD
              valueFrom:
                secretKeyRef: {name: "piccolo", key: password}
            - name: PICCOLO_PASSWORD
              value: $(PICCOLO_REDIS_PASSWORD)
            # Empty, and ignored, unless Kubernetes copies the machine's label to the pod.
            - name: PICCOLO_NODE_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            - name: PICCOLO_DISCOVERY_SECRET
              valueFrom:
                secretKeyRef: {name: "piccolo", key: cluster-secret}
            - name: TMPDIR
              value: /tmp
            - name: PICCOLO_CLUSTER_REPLICAS
              value: "3"
            - name: PICCOLO_CLUSTER_SHARDS
              value: "1"
            - name: PICCOLO_DISCOVERY_ADVERTISE
              value: "$(PICCOLO_NODE_NAME).$(PEERS)"
            - name: PICCOLO_DISCOVERY_BIND_HOST
              value: "0.0.0.0"
            - name: PICCOLO_DISCOVERY_HOSTS
              value: "$(SERVICE)-0.$(PEERS),$(SERVICE)-1.$(PEERS),$(SERVICE)-2.$(PEERS)"
            - name: PICCOLO_HTTP_ALLOWED_HOSTS
              value: "$(SERVICE),$(SERVICE).$(NAMESPACE),$(SERVICE).$(NAMESPACE).svc,$(SERVICE).$(NAMESPACE).svc.cluster.local"
            - name: PICCOLO_HTTP_BIND_HOST
              value: "0.0.0.0"
            - name: PICCOLO_LOG_FORMAT
              value: "json"
            - name: PICCOLO_REDIS_BIND_HOST
              value: "0.0.0.0"
            - name: PICCOLO_REDIS_UNIX_SOCKET
              value: "/tmp/piccolo.sock"
          ports:
            - {name: http, containerPort: 8379}
            - {name: redis, containerPort: 6379}
            - {name: peer, containerPort: 19919}
          # /livez also answers while the node loads its data, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTP}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # With /readyz, one shard without a majority would take all pods out of the service.
          readinessProbe:
            httpGet: {path: /servez, port: http, scheme: HTTP}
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
                    # Delays SIGTERM until the nodes that share a shard with this one are ready.
                    is_ready() {
                      # The other pod may have other TLS settings. This check sends no password.
                      piccolo health -u "$1.$PEERS:6379" || piccolo health -u "$1.$PEERS:6380" --insecure $CLIENT_CERTIFICATE
                    }
                    reports() {
                      echo "$status" | grep -q "^  $1 $2"
                    }
                    can_write() {
                      # A node that has the same fault is no help, and its restart may be the repair.
                      for fault in "rejects writes" "is behind and not advancing"; do
                        if reports "$1" "$fault" && ! reports "$PICCOLO_NODE_NAME" "$fault"; then return 1; fi
                      done
                    }
                    list_nodes() {
                      if [ -n "$status" ]; then
                        echo "$shards" | tr -s ', ' '\n' | grep -x "$SERVICE-[0-9]*" | sort -u
                        return
                      fi
                      # Without a login, any pod may share a shard. Pending pods have no address: look past up to three in a row.
                      last=2
                      for ordinal in $(seq 3 63); do
                        if [ "$ordinal" -le $((last + 4)) ] && getent hosts "$SERVICE-$ordinal.$PEERS" >/dev/null; then last=$ordinal; fi
                      done
                      seq -f "$SERVICE-%g" 0 "$last"
                    }
                    others_are_ready() {
                      for node in $(list_nodes); do
                        [ "$node" = "$PICCOLO_NODE_NAME" ] || { is_ready "$node" && can_write "$node"; } || return 1
                      done
                    }
                    has_quorum() {
                      if [ -n "$status" ]; then
                        echo "$shards" | awk 'NF && $2 != "NONE"' | grep -q .
                      else
                        piccolo health -u "unix://$PICCOLO_REDIS_UNIX_SOCKET"
                      fi
                    }
                    all_pods_are_stopping() {
                      # The second lookup rules out a DNS failure.
                      ! getent hosts "$SERVICE-ready.$NAMESPACE.svc" && getent hosts kubernetes.default.svc
                    }
                    # The kubelet would keep the output in memory.
                    exec >/dev/null 2>&1
                    # Gives the service time to stop sending new connections here.
                    sleep 3
                    # Five rounds without a reason to wait outlast an election.
                    rounds=0
                    while [ $rounds -lt 5 ] && [ ! -e /tmp/stop-now ]; do
                      status=$(piccolo status -u "unix://$PICCOLO_REDIS_UNIX_SOCKET")
                      shards=$(echo "$status" | sed '1,/^shard /d' | grep -w "$PICCOLO_NODE_NAME")
                      if others_are_ready; then break; fi
                      if has_quorum && ! all_pods_are_stopping; then rounds=0; else rounds=$((rounds + 1)); fi
                      sleep 2
                    done
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 10Gi}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
