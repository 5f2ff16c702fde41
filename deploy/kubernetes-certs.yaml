# Certificates from cert-manager for the pods of `kubernetes.yaml`:
#
#     kubectl apply -f deploy/kubernetes-certs.yaml
#     kubectl patch deployment shop --patch "$(kubectl get configmap shop-certs -o jsonpath='{.data.patch}')"
#     kubectl exec deploy/shop -- nebula doctor
#
# The patch is the first rolling restart of the migration in docs/operations/certificates.md. If there are voters, apply it
# to `statefulset shop-voter` too. Once `doctor` says that it is safe, start the second, again for both:
#
#     kubectl set env deploy/shop MACULA_COOKIE- MACULA_ALLOW_COOKIE-
#
# Then make the same changes in your manifests: a pod that has certificates and MACULA_COOKIE does not start.
#
# The pods do not run without the access policy in the ConfigMap `shop-policy`. It only logs, until you have added your
# rules and set `mode = "deny"` after the migration; see docs/operations/policy.md.
#
# To revoke, copy the three files of the secret `shop-admin` to a directory `ops`. The pods have no volume for
# revocations, so store them in a ConfigMap:
#
#     NEBULA_DEFAULTS=0.1.4 nebula --certs ops revoke --export > new.pem && mv new.pem revoked.pem
#     kubectl create configmap shop-revoked --from-file=revoked.pem --dry-run=client -o yaml | kubectl apply -f -
#
# All pods share one certificate, so each can take the name of any other, including a voter's. Whoever may create a
# Certificate or read Secrets in this namespace can become any node, or an admin.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: shop-root
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: shop-ca
spec:
  isCA: true
  commonName: nebula CA of shop
  secretName: shop-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    # Nodes trust a CA by its name and key, so a new key would be a change of the CA.
    rotationPolicy: Never
  issuerRef:
    name: shop-root
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: shop-ca
spec:
  ca:
    secretName: shop-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: shop
spec:
  secretName: shop-tls
  # The name `shop-` covers the names of all pods. The nodes' tags would follow it: `…/shop-/web/eu`.
  uris:
    - spiffe://cluster.local/nebula/shop/member/shop-
  # It is renewed after two thirds of this time, and nodes warn after three quarters.
  duration: 720h
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    name: shop-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: shop-admin
spec:
  secretName: shop-admin
  uris:
    - spiffe://cluster.local/nebula/shop/admin/ops
  duration: 2160h
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    name: shop-ca
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-policy
data:
  policy.toml: |
    mode = "audit"

    # The CLI in a pod uses the pod's certificate. Remove this rule if only `shop-admin` may administer.
    admins = ["allow @shop-*"]
    voters = ["allow @shop-*"]
    job_runners = ["allow @shop-*"]

    [services."*"]
    serve = ["allow @shop-*"]
    call = ["allow @shop-*", "allow @ops"]

    [events."*"]
    publish = ["allow @shop-*"]
    subscribe = ["allow @shop-*"]
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-certs
data:
  # It also fits the StatefulSet of `kubernetes-voters.yaml`.
  patch: |
    spec:
      template:
        spec:
          securityContext:
            fsGroup: 65532
          volumes:
            - name: certs
              projected:
                # 0440: a node rejects a world-readable key.
                defaultMode: 288
                sources:
                  - secret:
                      name: shop-tls
                  - configMap:
                      name: shop-policy
                  - configMap:
                      name: shop-revoked
                      optional: true
          containers:
            - name: shop
              env:
                - name: MACULA_CERTS
                  value: /etc/shop/certs
                - name: MACULA_REQUIRE_POLICY
                  value: "1"
                - name: MACULA_ALLOW_COOKIE
                  value: "1"
              # Without `subPath`, which would hide renewals.
              volumeMounts:
                - name: certs
                  mountPath: /etc/shop/certs
                  readOnly: true
