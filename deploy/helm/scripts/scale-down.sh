# Removes the nodes whose pods the StatefulSet is about to delete.
if ! find_members; then
  for ordinal in $(seq "$REPLICAS" 63); do
    if getent hosts "$SERVICE-$ordinal.$PEERS" >/dev/null; then
      echo "cannot remove $SERVICE-$ordinal: no ready node answers; repair the cluster before lowering replicas" >&2
      exit 1
    fi
  done
  # This upgrade may be the repair.
  echo "no ready node answers, and no surplus pod runs"
  exit 0
fi
surplus=$(echo "$members" | awk -v keep="$REPLICAS" '{sub(/.*-/, "", $1)} $1 + 0 >= keep + 0' | sort -rn | cut -d ' ' -f 2)
for id in $surplus; do
  piccolo node remove "$id" $connection || exit 1
done
