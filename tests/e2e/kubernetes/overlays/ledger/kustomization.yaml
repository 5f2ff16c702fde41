# The shipped callers, running the client that records each call.
resources:
  - ../../../../../deploy/kubernetes/callers
patches:
  - patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: shop-web
      spec:
        replicas: 3
        template:
          spec:
            # A caller stays on an unreachable machine, so that both sides of a partition get calls.
            tolerations:
              - key: node.kubernetes.io/unreachable
                operator: Exists
                effect: NoExecute
            affinity:
              podAntiAffinity:
                requiredDuringSchedulingIgnoredDuringExecution:
                  - topologyKey: kubernetes.io/hostname
                    labelSelector:
                      matchLabels:
                        app: shop-web
            containers:
              - name: shop
                image: ledger
                command: [e2e, ledger]
                env:
                  - name: PROBES
                    value: "[::]:8080"
                  - name: GREETER
                    value: "1"
