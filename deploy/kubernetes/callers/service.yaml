apiVersion: v1
kind: Service
metadata:
  name: shop-web
spec:
  selector:
    app: shop-web
  ports:
    - name: http
      port: 80
      targetPort: 8080
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: shop-web
spec:
  podSelector:
    matchLabels:
      app: shop-web
  policyTypes: [Ingress]
  ingress:
    # A caller is a member, so the other nodes dial it too.
    - from:
        - podSelector:
            matchLabels:
              realm: shop
        - podSelector:
            matchLabels:
              caller-of: shop
      ports:
        - port: 9443
          protocol: UDP
        - port: 9443
          protocol: TCP
    # Add a `from` that names your ingress controller.
    - ports:
        - port: 8080
          protocol: TCP
