# Three Raft voters, for locks and singletons. Needs `common`, three machines and a default storage class.
#
#     kubectl apply --server-side -k deploy/kubernetes/voters
#     kubectl exec shop-voter-0 -- nebula voters
#
# Run the second command before each update too: a voter is also ready while it is partitioned from the others, or
# awaits their very first start.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - statefulset.yaml
components:
  - ../components/node
