# Certificates from cert-manager for all workloads of your kustomization, which still accept the cluster secret.
#
# Adding this component is the first rolling restart of the migration in docs/operations/certificates.md. Once
# `nebula doctor` says that it is safe, add `no-cookie` after it for the second. A new cluster starts with both.
#
# The pods do not run without the access policy in policy.yaml. It only logs, until you have added your rules and set
# `mode = "deny"` after the migration; see docs/operations/policy.md.
#
# To revoke, copy the three files of the secret `shop-admin` to a directory `ops`. The pods have no volume for
# revocations, so store them in a ConfigMap:
#
#     nebula --certs ops revoke --export > new.pem && mv new.pem revoked.pem
#     kubectl create configmap shop-revoked --from-file=revoked.pem --dry-run=client -o yaml | kubectl apply -f -
#
# All pods share one certificate, so each can take the name of any other, including a voter's. Whoever may create a
# Certificate or read Secrets in this namespace can become any node, or an admin.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - certificates.yaml
  - policy.yaml
patches:
  - path: pod.yaml
    target:
      kind: Deployment|StatefulSet
