apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop-voter
spec:
  # This number alone does not change who votes: see `nebula voters add` and `nebula voters remove`.
  replicas: 3
  serviceName: shop-nodes
  # A restarted voter is ready only with a majority, so the pods must start together. Updates still replace one pod at
  # a time, the next one when the last one votes again.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: shop-voter
  template:
    metadata:
      labels:
        app: shop-voter
        realm: shop
    spec:
      # A machine with two voters would take all locks with it. To try this on a single machine, delete `affinity`.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: shop-voter
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: shop-voter
      containers:
        - name: shop
          image: shop
          env:
            # A node has the name of its pod.
            - name: VOTERS
              value: shop-voter-0,shop-voter-1,shop-voter-2
            - name: VOTER_ONLY
              value: "1"
            - name: VOTES
              value: /var/lib/shop/votes
            - name: NODE__IDENTITY
              value: /var/lib/shop/node.key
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
            - name: votes
              mountPath: /var/lib/shop
  # Never restore these volumes from a snapshot: a voter would forget votes that it has cast.
  volumeClaimTemplates:
    - metadata:
        name: votes
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop-voter
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: shop-voter
