# A removed node cannot rejoin, so a volume retained from a scale-down must start empty.
if [ "${PICCOLO_NODE_NAME##*-}" -ge 3 ] && [ -d /data/node-19919 ] && find_members &&
  ! echo "$members" | grep -q "^$PICCOLO_NODE_NAME "; then
  echo "$PICCOLO_NODE_NAME is no longer a member; moving its data to /data/removed"
  # After `piccolo recover`, this or an earlier directory may hold the only copy of some writes.
  mkdir -p /data/removed && target=$(mktemp -d "/data/removed/$(date -u +%Y%m%dT%H%M%SZ)-XXXX") &&
    mv /data/node-19919 "$target"
fi
