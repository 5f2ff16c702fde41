resources:
  - ../../../../../deploy/kubernetes/common
  - ../../../../../deploy/kubernetes/providers
  - ../../../../../deploy/kubernetes/callers
components:
  - ../../../../../deploy/kubernetes/components/certs
  - ../../../../../deploy/kubernetes/components/monitor
