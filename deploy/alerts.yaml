# Alerts for Prometheus. Name this file in `rule_files`; with the Prometheus Operator, its content is the `spec` of a
# `PrometheusRule`.
#
# Nodes with the same labels `namespace` and `job` count as one cluster. The commands in the descriptions are explained
# in docs/guide/troubleshooting.md.
groups:
  - name: nebula-nodes
    rules:
      - alert: NebulaNodesLost
        expr: max by (namespace, job) (nebula_nodes_lost) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Nodes that were lost and have not returned: {{ $value }}"
          description: >-
            `nebula doctor` names them. Start them again, or mend the network between them and the others. For a node
            that is gone for good, run `nebula forget NODE`.

      - alert: NebulaOverloaded
        expr: |
          sum by (namespace, job, node) (rate(nebula_calls_refused_total{reason="overloaded"}[5m])) > 0
          or
          max by (namespace, job, node) (nebula_warnings{kind="overloaded"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} keeps refusing calls because it is overloaded"
          description: >-
            `nebula top` shows the load. Add nodes, or raise `max_concurrent`, `queue` or the rate limit of the service
            if the node has room for more.

      - alert: NebulaStorageFailing
        expr: |
          max by (namespace, job, node) (nebula_shared_storage_failing) > 0
          or
          max by (namespace, job, node) (nebula_warnings{kind="storage"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} cannot write to its disk"
          description: >-
            Its log has the file and the error. Make room, or mend the disk or the permissions. Do not stop all nodes
            meanwhile: shared state that is on no disk would be gone.

      # The kinds that are left out have alerts of their own. `max_over_time` bridges the pauses between two attempts.
      - alert: NebulaLastingWarning
        expr: |
          max by (namespace, job, node, kind) (
            max_over_time(nebula_warnings{kind!~"overloaded|storage|voter_stopped"}[5m])
          ) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} keeps warning of {{ $labels.kind }}"
          description: "`nebula doctor` prints the warning and says what to do."

  - name: nebula-voters
    rules:
      - alert: NebulaNoLeader
        expr: max by (namespace, job) (nebula_voter_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The voters have no leader, so no locks are granted and no singletons run
          description: >-
            `nebula voters` says which voters are missing. Start them, or mend the network between them: more than half
            must reach each other, and at the first start all. Only if most of them are lost for good, see
            `nebula voters recover`.

      # Only voters have these metrics, so no other alert notices when the last one is gone.
      - alert: NebulaAllVotersGone
        expr: |
          count by (namespace, job) (last_over_time(nebula_voters[1d]))
          unless
          count by (namespace, job) (nebula_voters)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No voter reports metrics any more
          description: >-
            Start the voters. If `nebula voters` shows that they run, mend the scrape. This alert ends by itself a day
            after the last report.

      - alert: NebulaVoterMissing
        expr: max by (namespace, job) (nebula_voters - nebula_voters_up) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A voter is down, or cut off from another one
          description: >-
            `nebula voters` names it. Start it, and restart no other voter until it is back. If its machine or its
            directory is lost, use `nebula voters replace`.

      - alert: NebulaVoterStopped
        expr: max by (namespace, job, node) (nebula_voter_stopped) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The voter on {{ $labels.node }} has stopped voting"
          description: >-
            Its log has the reason, usually a disk that is full or has failed. Mend that, then restart the process: the
            voter does not start again by itself.

      # A voter shortens its file by writing a new one beside it.
      - alert: NebulaVoterDiskLow
        expr: |
          min by (namespace, job, node) (
            nebula_voter_free_bytes < 100 * 1024 * 1024 + 2 * (nebula_voter_file_bytes > 0)
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The voter on {{ $labels.node }} has only {{ $value | humanize1024 }}B left on its disk"
          description: >-
            Make room or enlarge the volume, since a voter stops when its disk is full. Delete nothing in its directory.
