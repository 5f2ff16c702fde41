# Autoscaled web servers with a coherent cache, here `examples/cache`. Needs `common` and a metrics server.
#
#     kubectl create secret generic shop-database --from-literal=url=postgres://…
#     kubectl apply --server-side -k deploy/kubernetes/caches
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - deployment.yaml
  - service.yaml
components:
  - ../components/node
