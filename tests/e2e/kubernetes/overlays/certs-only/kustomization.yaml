resources:
  - ../certs
components:
  - ../../../../../deploy/kubernetes/components/no-cookie
