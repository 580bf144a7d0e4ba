# Sets $members to a line "NAME ID" for each node, and $connection to the options that reach a ready one.
find_members() {
  for seed in 0 1 2; do
    connection="-u $SERVICE-$seed.$PEERS:$CLIENT_PORT $CLIENT_OPTIONS"
    piccolo health $connection >/dev/null || continue
    members=$(piccolo status $connection | awk -v name="^$SERVICE-[0-9]+ " '$0 ~ name {print $1, $2}')
    if [ -n "$members" ]; then return 0; fi
  done
  return 1
}
