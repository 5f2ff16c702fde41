apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop-store
spec:
  # One pod for each name in topology.yaml. Never autoscale it.
  replicas: 3
  serviceName: shop-nodes
  # A replica catches up from the others before it is ready, so they must start together. Updates still replace one pod
  # at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: shop-store
  template:
    metadata:
      labels:
        app: shop-store
        realm: shop
    spec:
      # No machine holds a majority, even after a drain. To try this on a single machine, delete `affinity`.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: shop-store
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: shop-store
      containers:
        - name: shop
          image: shop
          command: [store]
          env:
            - name: NODE__TOPOLOGY
              value: /etc/shop/topology/nodes.toml
            - name: NODE__IDENTITY
              value: /var/lib/shop/node.key
            - name: DATA
              value: /var/lib/shop/data
            - name: PROBES
              value: "[::]:8081"
          ports:
            - name: nebula
              containerPort: 9443
              protocol: UDP
            # Optional, for faster calls between busy nodes.
            - name: nebula-links
              containerPort: 9443
              protocol: TCP
            # `/live`, `/ready` and `/metrics`.
            - name: probes
              containerPort: 8081
          volumeMounts:
            - name: data
              mountPath: /var/lib/shop
            # Without `subPath`, which would hide changes.
            - name: topology
              mountPath: /etc/shop/topology
              readOnly: true
      volumes:
        - name: topology
          configMap:
            name: shop-topology
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop-store
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: shop-store
