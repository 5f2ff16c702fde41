# Alerts for Prometheus. Name this file in `rule_files`; with the Prometheus Operator, its content is the `spec` of a
# `PrometheusRule`.
#
# Nodes with the same labels `namespace` and `job` count as one cluster. The commands in the descriptions are explained
# in docs/operations/troubleshooting.md. After a change, run `promtool test rules alerts.test.yaml`.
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

      - alert: NebulaCrashLoop
        expr: max by (namespace, job) (nebula_nodes_crash_looping) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Nodes that crash repeatedly: {{ $value }}. Run `nebula doctor` for their names, and read their logs"
          description: >-
            `nebula history NODE` shows when a node was lost. Look for a panic, an out-of-memory kill or a failing
            liveness probe at those times. If the crashes began with a deploy, roll it back.

      # `max_over_time` bridges the gaps between two connection attempts.
      - alert: NebulaPeersUnreachable
        expr: max by (namespace, job, node) (max_over_time(nebula_peers_unreachable[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} cannot reach {{ $value }} of its peers. Check firewalls and routes"
          description: >-
            `nebula doctor` names the pairs of nodes. Check that UDP passes in both directions, and that each node
            advertises an address that the other can reach.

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

      - alert: NebulaCertificateExpiring
        expr: max by (namespace, job, node) (nebula_warnings{kind="certificate_expiring"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.node }} is in the last quarter of its validity"
          description: >-
            Other nodes disconnect it when the certificate expires. `nebula doctor` prints the time. Check the issuer, or
            run `nebula cert renew`.

      - alert: NebulaCertificateExpired
        expr: min by (namespace, job, node) (nebula_certificate_expiry_seconds) < 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.node }} has expired"
          description: >-
            Other nodes reject the certificate. Check the issuer and the node's clock, or run `nebula cert renew`. The
            node reloads its files without a restart.

      - alert: NebulaPolicyMissing
        expr: max by (namespace, job, node) (nebula_warnings{kind="policy_missing"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} has no access policy, unlike other members"
          description: >-
            It serves every caller, including those that the others deny. Copy `policy.toml` into its certificate
            directory, and set MACULA_REQUIRE_POLICY=1.

      # The kinds that are left out have alerts of their own. `max_over_time` bridges the pauses between two attempts.
      - alert: NebulaLastingWarning
        expr: |
          max by (namespace, job, node, kind) (
            max_over_time(nebula_warnings{kind!~"certificate_expiring|overloaded|policy_missing|storage|voter_stopped"}[5m])
          ) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} keeps warning of {{ $labels.kind }}"
          description: "`nebula doctor` prints the warning and says what to do."

  # The outcome `error` means that the method returned `Err`, and `failed` that the call got no result from the method.
  # Rates cover 2 minutes and must stay high for 5, so a burst of less than 3 minutes raises no alert.
  - name: nebula-calls
    rules:
      # Only callers see the calls that reach no node. The servers' view covers callers that are not scraped.
      - alert: NebulaMethodFailing
        expr: |
          sum by (namespace, job, service, method) (rate(nebula_outgoing_calls_total{outcome="failed"}[2m]))
            / sum by (namespace, job, service, method) (rate(nebula_outgoing_calls_total[2m])) > 0.1
          or
          sum by (namespace, job, service, method) (rate(nebula_method_calls_total{outcome="failed"}[2m]))
            / sum by (namespace, job, service, method) (rate(nebula_method_calls_total[2m])) > 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the calls of {{ $labels.service }}.{{ $labels.method }} fail.
            Run `nebula doctor` for the cause
          description: >-
            The calls time out, panic, are rejected or reach no node. `nebula doctor` prints the last error and, in a
            chain of calls, the deepest failing method: fix that method first. If the failures began with a deploy, roll
            it back.

      # The share of a method's calls on a node that did not succeed. A ratio of fewer than 20 calls is too noisy. The
      # `or` supplies zero for a node that has no series of errors.
      - record: nebula:method_unsuccessful:ratio_rate2m
        expr: |
          (
            sum by (namespace, job, node, service, method) (increase(nebula_method_calls_total{outcome!="ok"}[2m]))
            or
            0 * sum by (namespace, job, node, service, method) (nebula_method_calls_total)
          )
          / (sum by (namespace, job, node, service, method) (increase(nebula_method_calls_total[2m])) >= 20)

      # Errors that all nodes return alike, such as `NotFound`, raise the baseline. The baseline is a low quantile
      # instead of the median, so that the alert also fires if most nodes are broken.
      - alert: NebulaNodeErrorOutlier
        expr: |
          nebula:method_unsuccessful:ratio_rate2m
          > on (namespace, job, service, method) group_left ()
          0.2 + 2 * quantile by (namespace, job, service, method) (0.1, nebula:method_unsuccessful:ratio_rate2m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the calls of {{ $labels.service }}.{{ $labels.method }} on
            {{ $labels.node }} return an error or fail, far more than on its peers. Drain the node and read its log
          description: >-
            `nebula drain {{ $labels.node }}` moves its calls to the other nodes. Compare its version, configuration and
            access to databases with theirs. After the repair, run `nebula resume {{ $labels.node }}`.

      # The age is 0 for streaming methods.
      - alert: NebulaCallsStuck
        expr: max by (namespace, job, node, service, method) (nebula_method_oldest_seconds) > 600
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            A call of {{ $labels.service }}.{{ $labels.method }} on {{ $labels.node }} has run for
            {{ $value | humanizeDuration }}. Find what the handler waits for, and add a timeout
          description: >-
            Each stuck call holds a slot of its service, whose other methods stall when no slot is left.
            `nebula nodes {{ $labels.node }}` shows the running calls, and a restart of the node frees the slots. If the
            method is meant to run this long, exclude it from this rule.

      # `NebulaOverloaded` warns of any lasting rejections. This alert fires earlier, if they are a large share of the
      # node's calls. The sum leaves out the outcome `failed`, so that no rejected call counts twice.
      - alert: NebulaSheddingLoad
        expr: |
          sum by (namespace, job, node) (rate(nebula_calls_refused_total{reason="overloaded"}[2m]))
          / sum by (namespace, job, node) (
            rate(nebula_calls_refused_total{reason="overloaded"}[2m])
            or
            rate(nebula_method_calls_total{outcome!="failed"}[2m])
          ) > 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.node }} sheds {{ $value | humanizePercentage }} of its calls. Run `nebula doctor` for the
            service, and add capacity
          description: >-
            If calls are stuck or a dependency is slow, fix that first, because more slots would fill up too. Otherwise
            add nodes, or raise `max_concurrent` or the rate limit of the service if the node has spare capacity.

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

  - name: nebula-jobs
    rules:
      - alert: NebulaJobsLate
        expr: max by (namespace, job, queue) (nebula_jobs_oldest_due_seconds) > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A job of queue {{ $labels.queue }} has been due for {{ $value | humanizeDuration }}"
          description: >-
            `nebula jobs` shows its method. Check that a node serves the method, then add runners or raise their limits.

      - alert: NebulaRecurringJobFailing
        expr: max by (namespace, job, queue) (nebula_jobs_recurring_failing) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Recurring jobs of queue {{ $labels.queue }} that keep failing: {{ $value }}"
          description: >-
            `nebula doctor` names their methods, and `nebula jobs list` shows their errors.

  - name: nebula-work
    rules:
      - alert: NebulaWorkUnhealthy
        expr: max by (namespace, job, kind, name, condition) (nebula_work_condition) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.kind }}) is {{ $labels.condition }}"
          description: >-
            `nebula doctor` names the nodes and the last error, and `nebula work NAME` lists examples.

      - alert: NebulaQuorumLost
        expr: min by (namespace, job, service) (nebula_quorum_tolerance) < 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.service }} has too few live members for its quorum"
          description: >-
            `nebula doctor` names the absent members, and says what to do about each.

      # A quorum of all members never has any tolerance, so only one that lacks a member counts.
      - alert: NebulaQuorumAtRisk
        expr: |
          count by (namespace, job, service) (nebula_quorum_tolerance == 0 and nebula_quorum_live < nebula_quorum_members) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.service }} cannot lose another member"
          description: >-
            `nebula doctor` names the absent members. Restore them before you stop or drain another.

      # A rollout has a surplus too, but only until its last pod is replaced.
      - alert: NebulaMajorityUnsafe
        expr: |
          max by (namespace, job, service) (nebula_quorum_surplus + nebula_quorum_colocated) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.service }} runs more replicas than it declares, or one machine holds its majority"
          description: >-
            A partition could leave it with two majorities, or none. `nebula doctor` says which case applies.
