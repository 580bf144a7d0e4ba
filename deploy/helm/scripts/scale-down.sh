# Removes the nodes whose pods the StatefulSet is about to delete.
# Process 1 ignores SIGTERM without a handler.
trap 'exit 143' TERM
check_tls
if ! find_members; then
  if [ -z "$CURRENT_REPLICAS" ]; then
    echo "no node is ready and accepts the login, and the current number of replicas is unknown; record it first:" >&2
    echo "kubectl -n $NAMESPACE create configmap $SERVICE-replicas --from-literal=replicas=NUMBER" \
      "--dry-run=client -o yaml | kubectl apply --server-side --field-manager=helm -f -" >&2
    exit 1
  fi
  # A pending pod has no address, and a node that is not ready may know only some members.
  members=$(for seed in 0 1 2; do list_members $seed; done)
  for ordinal in $(seq "$REPLICAS" 63); do
    node=$SERVICE-$ordinal
    if [ "$ordinal" -lt "$CURRENT_REPLICAS" ] || echo "$members" | grep -q "^$node " ||
      getent hosts "$node.$PEERS" >/dev/null; then
      echo "cannot remove $node: no node is ready and accepts the login; repair that before lowering replicas" >&2
      echo "to change only the image, run helm upgrade with --reset-then-reuse-values --set image.tag=TAG" >&2
      exit 1
    fi
  done
  # This upgrade may be the repair.
  echo "no ready node answers, and no surplus node is known"
  exit 0
fi
surplus=$(echo "$members" | awk -v keep="$REPLICAS" '{sub(/.*-/, "", $1)} $1 + 0 >= keep + 0' | sort -rn | cut -d ' ' -f 2)
if [ -n "$surplus" ] && [ "$SCALE_DOWN_TO" != "$REPLICAS" ]; then
  echo "replicas=$REPLICAS would permanently remove the nodes from $SERVICE-$REPLICAS on" >&2
  echo "to keep them, run helm upgrade with --reset-then-reuse-values and the current number of replicas" >&2
  echo "to remove them, run it with --reset-then-reuse-values --set replicas=$REPLICAS,scaleDownTo=$REPLICAS" >&2
  exit 1
fi
for id in $surplus; do
  piccolo node remove "$id" $connection || exit 1
done
