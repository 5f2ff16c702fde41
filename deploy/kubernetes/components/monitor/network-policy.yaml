apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: shop-metrics
spec:
  podSelector:
    matchLabels:
      realm: shop
  policyTypes: [Ingress]
  ingress:
    - from:
        # The namespace of your Prometheus.
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: 8081
          protocol: TCP
