# Certificates from cert-manager for the pods of `kubernetes.yaml`:
#
#     kubectl apply -f deploy/kubernetes-certs.yaml
#     kubectl patch deployment shop --patch "$(kubectl get configmap shop-certs -o jsonpath='{.data.patch}')"
#     kubectl exec deploy/shop -- nebula doctor
#
# The patch is the first rolling restart of the migration in docs/guide/certificates.md. This is the second:
#
#     kubectl set env deploy/shop MACULA_COOKIE- MACULA_ALLOW_COOKIE-
#
# Whoever may create a Certificate or read Secrets in this namespace can become any node.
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
  usages: [digital signature, client auth]
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    name: shop-ca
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
              secret:
                secretName: shop-tls
                # 0440: a node rejects a world-readable key.
                defaultMode: 288
          containers:
            - name: shop
              env:
                - name: MACULA_CERTS
                  value: /etc/shop/certs
                - name: MACULA_ALLOW_COOKIE
                  value: "1"
              # Without `subPath`, which would hide renewals.
              volumeMounts:
                - name: certs
                  mountPath: /etc/shop/certs
                  readOnly: true
