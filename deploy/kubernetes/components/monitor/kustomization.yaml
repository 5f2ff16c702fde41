# Lets Prometheus scrape providers, replicas and voters.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network-policy.yaml
  # Delete this line if you do not run the Prometheus Operator.
  - pod-monitor.yaml
patches:
  # For a Prometheus that looks for annotations.
  - target:
      kind: Deployment|StatefulSet
      name: shop|shop-store|shop-voter
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: any
      spec:
        template:
          metadata:
            annotations:
              prometheus.io/scrape: "true"
              prometheus.io/port: "8081"
