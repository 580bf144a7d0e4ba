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
