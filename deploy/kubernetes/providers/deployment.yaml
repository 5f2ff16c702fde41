apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  # No `replicas`, so that an apply does not undo an autoscaler or `kubectl scale`. A new Deployment has one pod.
  selector:
    matchLabels:
      app: shop
  strategy:
    rollingUpdate:
      # A new node is ready before an old one stops. No `preStop` delay is needed, because a stopping node tells its
      # callers itself.
      maxUnavailable: 0
      maxSurge: 25%
  template:
    metadata:
      labels:
        app: shop
        realm: shop
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: shop
          # Pods that an update is about to stop do not count.
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: shop
          image: shop
          env:
            # No replica count, even if the program declares one, because the number of pods varies.
            - name: NODE__REPLICAS
              value: "0"
            # A container that restarts in its pod keeps its node id.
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
            - name: scratch
              mountPath: /var/lib/shop
      volumes:
        # Deleted with the pod, so `kubectl drain` needs `--delete-emptydir-data`.
        - name: scratch
          emptyDir: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  # A pod that never becomes ready does not hold up the drain of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: shop
