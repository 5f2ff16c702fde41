apiVersion: v1
kind: Service
metadata:
  name: shop-cache
spec:
  selector:
    app: shop-cache
  ports:
    - name: http
      port: 80
      targetPort: 8080
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: shop-cache
spec:
  podSelector:
    matchLabels:
      app: shop-cache
  policyTypes: [Ingress]
  ingress:
    # The example lets anyone write a flag, so add a `from` that names its clients.
    - ports:
        - port: 8080
          protocol: TCP
