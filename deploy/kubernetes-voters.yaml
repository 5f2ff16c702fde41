# Three voters, which decide on locks and singletons. They use the service and the secret of `kubernetes.yaml`, and need
# three machines and a default storage class:
#
#     kubectl apply --server-side -f deploy/kubernetes.yaml -f deploy/kubernetes-voters.yaml
#     kubectl exec shop-voter-0 -- nebula voters
#
# Run the second command before each update too: a voter that is partitioned from the others stays ready.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop-voter
spec:
  # This number alone does not change who votes: see `nebula voters add` and `nebula voters remove`.
  replicas: 3
  serviceName: shop-nodes
  # At the first start each voter waits for all others, and later a pod that cannot start must not keep the other two
  # from starting. Updates still replace one pod at a time, the next one when the last one votes again.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: shop-voter
  template:
    metadata:
      labels:
        app: shop-voter
        realm: shop
      annotations:
        # For a Prometheus that looks for these. The Prometheus Operator needs `kubernetes-monitor.yaml` instead.
        prometheus.io/scrape: "true"
        prometheus.io/port: "8081"
    spec:
      # The grace period of a node (10 s), its plugins and its farewell.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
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
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # A new volume belongs to root. This lets the group write to it.
        fsGroup: 65532
        # Otherwise each mount opens all files to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shop
          image: shop
          imagePullPolicy: IfNotPresent
          env:
            - name: NODE__REALM
              value: shop
            # `[::]` is IPv6 and IPv4.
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
            # A node has the name of its pod.
            - name: VOTERS
              value: shop-voter-0,shop-voter-1,shop-voter-2
            # The voters are not among the replicas that the Deployment declares.
            - name: VOTER_ONLY
              value: "1"
            - name: VOTES
              value: /var/lib/shop/votes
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
            - name: votes
              mountPath: /var/lib/shop
            - name: identity
              mountPath: /run/shop
      volumes:
        - name: identity
          emptyDir: {}
  # Never restore these volumes from a snapshot: a voter would have forgotten what it has promised.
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
  # Two of three must run.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: shop-voter
