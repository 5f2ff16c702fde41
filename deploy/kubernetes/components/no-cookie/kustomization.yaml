# Removes the cluster secret from all workloads. List it after `certs`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: Deployment|StatefulSet
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: any
      spec:
        template:
          spec:
            containers:
              - name: shop
                env:
                  - name: MACULA_COOKIE
                    $patch: delete
                  - name: MACULA_ACCEPTED_COOKIE
                    $patch: delete
                  - name: MACULA_ALLOW_COOKIE
                    $patch: delete
