# The cluster-wide objects that full-values.yaml needs.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: database}
value: 1000
---
# Registers the Prometheus Operator's kind, without its schema.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
