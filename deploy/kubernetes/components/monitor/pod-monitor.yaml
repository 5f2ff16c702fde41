# If your Prometheus has a `podMonitorSelector`, add the labels that it asks for to `metadata`.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: shop
spec:
  selector:
    matchLabels:
      realm: shop
  podMetricsEndpoints:
    - port: probes
      # `node` stays the name of the nebula node, also if the scrape adds a label `node` for the machine.
      honorLabels: true
