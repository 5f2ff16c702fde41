# What all workloads of the realm share. Create the cluster secret, and apply this folder before any other:
#
#     kubectl create secret generic shop-cookie --from-literal=cookie="$(nebula cookie new)"
#     kubectl apply --server-side -k deploy/kubernetes/common
#
# Without `--server-side`, an update can confuse the UDP and the TCP port, because they have the same number.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - seeds.yaml
  - network-policy.yaml
