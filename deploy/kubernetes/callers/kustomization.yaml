# Pods that only make calls, here the web server of `examples/first-service`. Needs `common`, and pods that are seeds.
#
#     kubectl apply --server-side -k deploy/kubernetes/callers
#     kubectl scale deployment shop-web --replicas 2
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - deployment.yaml
  - service.yaml
components:
  - ../components/node
