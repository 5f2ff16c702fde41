# The target in kustomization.yaml overrides this kind and name.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: any
spec:
  template:
    spec:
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
