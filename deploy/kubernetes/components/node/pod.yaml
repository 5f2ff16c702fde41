# The target in kustomization.yaml overrides this kind and name.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: any
spec:
  # A rollout stops at the first pod of an image that crashes within this time. Raise it above your warm-up.
  minReadySeconds: 15
  template:
    spec:
      # The grace period of a node (10 s), that of a web server, the node's plugins and its farewell.
      terminationGracePeriodSeconds: 40
      automountServiceAccountToken: false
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
          imagePullPolicy: IfNotPresent
          env:
            - name: NODE__REALM
              value: shop
            # `[::]` is IPv6 and IPv4. The node advertises the address from which it reaches its seeds: that of its pod.
            # In a network without UDP, also set NODE__TCP_FALLBACK=true.
            - name: NODE__LISTEN
              value: "[::]:9443"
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
            # Lets `nebula doctor` find a machine that holds a majority.
            - name: NEBULA_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          # Each workload names the port `probes`, on which its program serves these paths.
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
