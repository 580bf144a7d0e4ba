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
