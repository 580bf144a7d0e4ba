apiVersion: v2
name: piccolo
description: A Redis-compatible store, replicated with Raft
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.30.0-0"
