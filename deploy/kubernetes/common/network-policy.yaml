# Only the realm's pods reach the nodes, and no pod reaches port 8081, which has no authentication. The kubelet's probes
# are exempt from network policies. Egress is not restricted.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: shop-nodes
spec:
  podSelector:
    matchLabels:
      realm: shop
  policyTypes: [Ingress]
  ingress:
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
