# Refuses to switch TLS on or off, or to require client certificates, in one step, after which old and new pods could not reach each other.
answers() {
  piccolo health -u "$@" >/dev/null 2>&1 || [ $? = 3 ]
}
check_tls() {
  if [ "$TLS_MODE $PICCOLO_TLS_CLIENT_AUTH" = "required required" ] && [ "$CURRENT_REPLICAS" != 0 ] && [ -z "$HAS_CLIENT_CERTIFICATE" ]; then
    echo "cannot require client certificates in one step: the hooks of the running pods have none" >&2
    echo "first finish a rollout with tls.clientSecretName and tls.clientAuth=optional, and give the clients certificates" >&2
    exit 1
  fi
  # A rollout reaches these pods last.
  for seed in 0 1 2; do
    plaintext="$SERVICE-$seed.$PEERS:6379"
    tls="$SERVICE-$seed.$PEERS:6380 --insecure $CLIENT_CERTIFICATE"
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
