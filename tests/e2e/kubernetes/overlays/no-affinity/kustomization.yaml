resources:
  - ../../../../../deploy/kubernetes/store
patches:
  - target:
      kind: StatefulSet
    patch: |
      - op: remove
        path: /spec/template/spec/affinity
