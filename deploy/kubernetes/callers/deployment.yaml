apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-web
spec:
  # No `replicas`, so that an apply does not undo an autoscaler or `kubectl scale`.
  selector:
    matchLabels:
      app: shop-web
  strategy:
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 25%
  template:
    metadata:
      labels:
        app: shop-web
        # Not `realm`, which would make the pod a seed.
        caller-of: shop
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: shop-web
          # Pods that an update is about to stop do not count.
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: shop
          image: shop
          command: [shop-web]
          env:
            - name: HTTP
              value: "[::]:8080"
          ports:
            - name: nebula
              containerPort: 9443
              protocol: UDP
            # Optional, for faster calls between busy nodes.
            - name: nebula-links
              containerPort: 9443
              protocol: TCP
            # The application, with `/live` and `/ready`.
            - name: probes
              containerPort: 8080
          lifecycle:
            # A Service sends requests to a terminating pod until every machine has updated its routes.
            preStop:
              sleep:
                seconds: 5
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop-web
spec:
  maxUnavailable: 1
  # A pod that never becomes ready does not hold up the drain of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: shop-web
