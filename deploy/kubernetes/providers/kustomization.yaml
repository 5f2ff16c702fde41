# Stateless providers, which are interchangeable. Needs `common`.
#
#     kubectl apply --server-side -k deploy/kubernetes/providers
#     kubectl scale deployment shop --replicas 3    # or add the component `autoscaler`
#     kubectl exec deploy/shop -- nebula doctor
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - deployment.yaml
components:
  - ../components/node
