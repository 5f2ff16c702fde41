apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-policy
data:
  policy.toml: |
    mode = "audit"

    # The CLI in a pod uses the pod's certificate. Remove this rule if only `shop-admin` may administer.
    admins = ["allow @shop-*"]
    voters = ["allow @shop-*"]
    job_runners = ["allow @shop-*"]

    [services."*"]
    serve = ["allow @shop-*"]
    call = ["allow @shop-*", "allow @ops"]

    [events."*"]
    publish = ["allow @shop-*"]
    subscribe = ["allow @shop-*"]
