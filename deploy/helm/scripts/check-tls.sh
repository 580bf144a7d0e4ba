# Refuses to switch TLS on or off in one step, after which old and new pods could not reach each other.
answers() {
  piccolo health -u "$@" >/dev/null 2>&1 || [ $? = 3 ]
}
check_tls() {
  # A rollout reaches these pods last.
  for seed in 0 1 2; do
    plaintext="$SERVICE-$seed.$PEERS:6379"
    tls="$SERVICE-$seed.$PEERS:6380 --insecure"
    case $TLS_MODE in
      required) answers $plaintext && ! answers $tls || continue ;;
      off) answers $tls && ! answers $plaintext || continue ;;
      *) break ;;
    esac
    echo "cannot switch TLS to \"$TLS_MODE\" in one step: it would cut off $SERVICE-$seed and its clients" >&2
    echo "first finish a rollout with tls.secretName and tls.mode=optional, and move the clients" >&2
    echo "to keep the current values, upgrade with --reset-then-reuse-values" >&2
    exit 1
  done
}
