# Scales the stateless providers by CPU. Needs `providers` and a metrics server.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - autoscaler.yaml
