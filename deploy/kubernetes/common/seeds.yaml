apiVersion: v1
kind: Service
metadata:
  name: shop-nodes
spec:
  # Its name resolves to the addresses of all pods that it selects.
  clusterIP: None
  # One address for each pod: in a dual-stack cluster, that of the first family of its services.
  ipFamilyPolicy: SingleStack
  # A node joins before it is ready.
  publishNotReadyAddresses: true
  # Callers lack this label, so that they never make up a majority of the seeds.
  selector:
    realm: shop
  ports:
    - name: nebula
      port: 9443
      protocol: UDP
    # A service mesh such as Istio applies mutual TLS only to declared ports.
    - name: nebula-links
      port: 9443
      protocol: TCP
      appProtocol: tcp
