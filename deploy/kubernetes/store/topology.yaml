# The total of a majority. Add or remove one name at a time.
#
# Running nodes reload this file. So do not use a `configMapGenerator`, whose hashed name would restart all pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-topology
data:
  nodes.toml: |
    [nodes]
    shop-store-0 = ["store"]
    shop-store-1 = ["store"]
    shop-store-2 = ["store"]
