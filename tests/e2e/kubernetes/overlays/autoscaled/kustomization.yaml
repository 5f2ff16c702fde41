resources:
  - ../../../../../deploy/kubernetes/providers
components:
  - ../../../../../deploy/kubernetes/components/autoscaler
