#!/bin/sh
# Wraps rustc for the workspace's crates in `cargo xtask test`; a Cargo profile cannot tell a library from its tests.
set -- "$@" -Cdebuginfo=0 -Ccodegen-units=1
case "$CARGO_PKG_NAME/$CARGO_CRATE_NAME $* " in
    # Only these tests run long enough to repay their optimization.
    keyspace/* | command-spec/* | vectors/* | engine/engine\ * | search/search\ * | coordinator/main\ * | cluster-map/main\ * | node/main\ * | wal/main\ *) ;;
    *" --test "*) set -- "$@" -Copt-level=0 ;;
esac
exec "$@"
