# Three nodes that find each other by the name of a service. Before, create the secret with the cookie:
#
#     kubectl create secret generic shop-cookie --from-literal=cookie="$(nebula cookie new)"
#     kubectl apply --server-side -f deploy/kubernetes.yaml
#     kubectl exec deploy/shop -- nebula doctor
#
# Without `--server-side`, an update can confuse the UDP and the TCP port, because they have the same number.
# In a network without UDP, set NODE__TCP_FALLBACK=true on all pods.
# Locks and singletons also need `kubernetes-voters.yaml`.
apiVersion: v1
kind: Service
metadata:
  name: shop-nodes
spec:
  # Its name stands for the addresses of all pods.
  clusterIP: None
  # One address for each pod: in a dual-stack cluster, that of the first family of its services.
  ipFamilyPolicy: SingleStack
  # A node joins before it is ready.
  publishNotReadyAddresses: true
  # The voters have this label too.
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
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  # Keep NODE__REPLICAS below equal to it.
  replicas: 3
  selector:
    matchLabels:
      app: shop
  strategy:
    rollingUpdate:
      # A new node is ready before an old one stops.
      maxUnavailable: 0
      # With more, both sides of a partition could have a majority.
      maxSurge: 1
  template:
    metadata:
      labels:
        app: shop
        realm: shop
      annotations:
        # For a Prometheus that looks for these. The Prometheus Operator needs `kubernetes-monitor.yaml` instead.
        prometheus.io/scrape: "true"
        prometheus.io/port: "8081"
    spec:
      # The grace period of a node (10 s), its plugins and its farewell.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: shop
          # Pods that an update is about to stop do not count.
          matchLabelKeys: [pod-template-hash]
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shop
          image: shop
          imagePullPolicy: IfNotPresent
          env:
            # The total of a majority. A new pod replaces a lost one, whatever its name.
            - name: NODE__REPLICAS
              value: "3"
            - name: NODE__REALM
              value: shop
            # `[::]` is IPv6 and IPv4. The node advertises the address from which it reaches its seeds: that of its pod.
            - name: NODE__LISTEN
              value: "[::]:9443"
            # A container that restarts in its pod keeps its node id.
            - name: NODE__IDENTITY
              value: /run/shop/node.key
            - name: PROBES
              value: "[::]:8081"
            - name: MACULA_SEEDS
              value: shop-nodes:9443
            - name: MACULA_COOKIE
              valueFrom:
                secretKeyRef:
                  name: shop-cookie
                  key: cookie
            # Add this key to the Secret only while you rotate the cluster secret.
            - name: MACULA_ACCEPTED_COOKIE
              valueFrom:
                secretKeyRef:
                  name: shop-cookie
                  key: accepted-cookie
                  optional: true
            - name: NEBULA_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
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
          readinessProbe:
            httpGet:
              path: /ready
              port: probes
            periodSeconds: 2
          livenessProbe:
            httpGet:
              path: /live
              port: probes
            initialDelaySeconds: 10
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: identity
              mountPath: /run/shop
      volumes:
        - name: identity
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
