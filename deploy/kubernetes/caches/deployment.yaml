apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-cache
spec:
  # No `replicas`, so that an apply does not undo the autoscaler.
  selector:
    matchLabels:
      app: shop-cache
  strategy:
    rollingUpdate:
      # Caches are no quorum, so any surge is safe.
      maxUnavailable: 0
      maxSurge: 50%
  template:
    metadata:
      labels:
        app: shop-cache
        realm: shop
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: shop-cache
          # Pods that an update is about to stop do not count.
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: shop
          image: shop
          command: [cache]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef:
                  name: shop-database
                  key: url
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
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: shop-cache
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: shop-cache
  minReplicas: 3
  maxReplicas: 10
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: 70
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop-cache
spec:
  maxUnavailable: 1
  # A pod that never becomes ready does not hold up the drain of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: shop-cache
