resources:
  - ../../../../../deploy/kubernetes/voters
images:
  - name: shop
    newTag: missing
