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
