# Three replicas of data that is written and read with `majority()`. Needs `common`, three machines and a default
# storage class. docs/operations/kubernetes.md says how to resize it.
#
#     kubectl apply --server-side -k deploy/kubernetes/store
#     kubectl exec shop-store-0 -- nebula doctor
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - topology.yaml
  - statefulset.yaml
components:
  - ../components/node
