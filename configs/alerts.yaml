# Prometheus alert rules for NovaCron nodes. Load with rule_files in prometheus.yml; check with
# `promtool check rules alerts.yaml`. The job of the scrape configuration must be called novacron.
# Each node evaluates these rules as well: docs/guide/monitoring.md.
groups:
  - name: novacron-node
    rules:
      - alert: NovaCronNodeDown
        expr: up{job="novacron"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"
          description: The node is down, stopping, or its metrics listener is. Try /livez of its API.
          runbook: docs/runbook/alerts.md#a-node-is-down

      - alert: NovaCronNodeDegraded
        expr: novacron_node_state{state="degraded"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been degraded for ten minutes"
          description: A component serves on its fallback or is down and was not restored. `novacron status` names it and says why.
          runbook: docs/runbook/alerts.md#a-component-does-not-serve

      - alert: NovaCronNodeFailed
        expr: novacron_node_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} failed and is stopping"
          description: A critical component is down for good. The boot report and the log name it.
          runbook: docs/runbook/alerts.md#a-node-is-down

      - alert: NovaCronNodeUnknown
        expr: novacron_cluster_nodes{status="unknown"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not heard {{ $value }} other nodes for five minutes"
          description: They may be down, or cut off from this one alone. `novacron nodes` names them and says who sees them.
          runbook: docs/runbook/alerts.md#nodes-are-missing

      - alert: NovaCronComponentDown
        expr: novacron_component_state{state="failed"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} is down"
          description: It is being restored with back-off; after five minutes the cause is not a passing one.
          runbook: docs/runbook/alerts.md#a-component-does-not-serve

      - alert: NovaCronVoterDown
        expr: novacron_state_votes == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not serve the state that nodes share"
          description: One voter less, or no majority. `novacron cluster status` says which, and what the next loss would mean.
          runbook: docs/runbook/alerts.md#nodes-are-missing

      - alert: NovaCronComponentUnhealthy
        expr: novacron_component_health{state="unhealthy"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} reports that it is unhealthy"
          description: GET /api/v1/health?depth=deep says what it found.
          runbook: docs/runbook/alerts.md#a-component-does-not-serve

      - alert: NovaCronComponentFlapping
        expr: increase(novacron_component_restorations_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.component }} of {{ $labels.instance }} was restored {{ $value | printf "%.0f" }} times in an hour'
          description: Each restoration worked and did not last. Look at the component's log before the next one.
          runbook: docs/runbook/alerts.md#a-component-does-not-serve

      - alert: NovaCronRestarting
        expr: changes(process_start_time_seconds{job="novacron"}[30m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} restarts again and again"
          description: "`novacron.boot --analyze` of the kept reports shows where the boots end."
          runbook: docs/runbook/alerts.md#a-node-is-down

  - name: novacron-boot
    rules:
      - alert: NovaCronStartsOnRetriesOnly
        expr: novacron_component_retries_total > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} needed retries to start"
          description: It serves. Something it starts on was late or flaky, and may not be there next time.
          runbook: docs/runbook/alerts.md#a-boot-is-slow

      - alert: NovaCronBootSlow
        expr: novacron_boot_seconds > 25
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} took {{ $value | printf "%.1f" }} s to boot'
          description: Past 30 s a boot is given up. `novacron.boot --analyze blame` says which component took it.
          runbook: docs/runbook/alerts.md#a-boot-is-slow

  - name: novacron-runtime
    rules:
      - alert: NovaCronLoopStalled
        expr: novacron_trio_loop_lag_seconds > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'the event loop of {{ $labels.instance }} wakes tasks {{ $value | printf "%.1f" }} s late'
          description: The host is short of CPU, or something blocks the loop. Deadlines and health checks suffer first.
          runbook: docs/runbook/alerts.md#the-host-is-short-of-something

      - alert: NovaCronThreadsExhausted
        expr: novacron_trio_threads_waiting > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "work on {{ $labels.instance }} has waited for a worker thread for two minutes"
          description: Usually a disk or a file system that hangs. Look for processes in state D.
          runbook: docs/runbook/alerts.md#the-host-is-short-of-something

      - alert: NovaCronDescriptorsRunningOut
        expr: process_open_fds{job="novacron"} / process_max_fds{job="novacron"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses 80 % of its file descriptors"
          description: At the limit it cannot accept connections. Raise LimitNOFILE or find the leak.
          runbook: docs/runbook/alerts.md#the-host-is-short-of-something

      - alert: NovaCronMemoryHigh
        expr: process_resident_memory_bytes{job="novacron"} > 1073741824
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory"
          description: An idle node uses about 100 MiB, and the cache is bounded by cache.max_bytes.
          runbook: docs/runbook/alerts.md#the-host-is-short-of-something

      - alert: NovaCronApiErrors
        expr: sum by (instance) (rate(novacron_http_requests_total{listener="api",status=~"5.."}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the API of {{ $labels.instance }} answers with errors of its own"
          description: Each 500 has an incident number that the log has too.
          runbook: docs/runbook/alerts.md#calls-fail

      - alert: NovaCronApiDenials
        expr: increase(novacron_api_denied_total[10m]) > 50
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.0f" }} calls to the API of {{ $labels.instance }} were denied in ten minutes'
          description: A client with a revoked token, or somebody trying. The audit log has who and from where.
          runbook: docs/runbook/alerts.md#calls-fail

      - alert: NovaCronAuditLogContradicted
        expr: novacron_audit_anchor_conflicts_total > 0
        labels: {severity: critical}
        annotations:
          summary: "the audit log of {{ $labels.instance }} does not fit what was anchored of it"
          description: It was rewritten, cut off or put back to an older state, or somebody wrote an anchor.
          runbook: docs/runbook/audit-broken.md

      - alert: NovaCronMetricsDropped
        expr: novacron_metrics_dropped_series > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} leaves {{ $value }} time series out of its metrics"
          description: A metric has more than 1000 label sets, which is a fault of the node.
          runbook: docs/runbook/alerts.md#monitoring-loses-data

  - name: novacron-transfers
    rules:
      - alert: NovaCronTransfersFailed
        expr: increase(novacron_dwcp_transfers_ended_total{result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.0f" }} transfers of {{ $labels.instance }} failed in a quarter of an hour'
          description: "`novacron transfers` says why and what to do. What they have so far is kept for dwcp.amst.keep_partial."
          runbook: docs/runbook/transfer-refused.md

      - alert: NovaCronTransferStalled
        expr: sum by (instance) (novacron_dwcp_transfers{state=~"connecting|moving"}) > 0 unless sum by (instance) (rate(novacron_dwcp_bytes_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} transfers of {{ $labels.instance }} have not moved a byte for five minutes"
          description: Usually the data port (dwcp.amst.port) of the other node is closed, or the node is down.
          runbook: docs/runbook/transfer-stalled.md

      - alert: NovaCronLinkFramesRefused
        expr: increase(novacron_dwcp_bad_frames_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refused {{ $value | printf "%.0f" }} frames of other nodes in an hour'
          description: A tag or checksum did not hold, so nothing of them was written. TCP's own checksum lets next to nothing through; look for bad memory or network cards, or for somebody in the path.
          runbook: docs/runbook/alerts.md#a-link-is-faulty

      - alert: NovaCronStreamsLost
        expr: increase(novacron_dwcp_streams_lost_total[10m]) > 100
        labels: {severity: info}
        annotations:
          summary: '{{ $labels.instance }} lost {{ $value | printf "%.0f" }} data connections in ten minutes'
          description: They are replaced by themselves. Something between the nodes cuts connections, or the other node restarts again and again.
          runbook: docs/runbook/alerts.md#a-link-is-faulty

  - name: novacron-machines
    rules:
      - alert: NovaCronVmDown
        expr: novacron_vm_down == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} should run and does not"
          description: It does not start, hangs, or was paused by a full disk or a lost majority. `novacron vm show` says which.
          runbook: docs/runbook/alerts.md#a-machine-does-not-run

      - alert: NovaCronVmCrashed
        expr: time() - novacron_vm_crash_timestamp_seconds < 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} ended without shutting down"
          description: "`novacron vm show` says how it ended, and whether its policy has started it again."
          runbook: docs/runbook/alerts.md#a-machine-does-not-run

      - alert: NovaCronVmTakenOver
        expr: time() - novacron_vm_takeover_timestamp_seconds < 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} was taken over from a lost node"
          description: It starts as after a power cut. From a replica, it lacks what was written since the last round.
          runbook: docs/runbook/alerts.md#a-machine-was-taken-over

      - alert: NovaCronPoolFilling
        expr: novacron_pool_free_bytes / novacron_pool_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "pool {{ $labels.pool }} of {{ $labels.instance }} has {{ $value | humanizePercentage }} free"
          description: Machines are paused when their pool is full. Delete snapshots or images, or move machines away.
          runbook: docs/runbook/alerts.md#a-pool-fills-up

      - alert: NovaCronMovesFailed
        expr: increase(novacron_vm_moves_total{result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "a machine failed to move away from {{ $labels.instance }}"
          description: It stays where it was. `novacron task list --all` has the reason.
          runbook: docs/runbook/alerts.md#a-move-failed

      - alert: NovaCronReplicaBehind
        expr: time() - (novacron_vm_replica_timestamp_seconds > 0) > 2 * novacron_vm_replica_interval_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the replica of {{ $labels.vm }} on {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: That much would be lost with its node. `novacron vm show` says what holds the replica back.
          runbook: docs/runbook/alerts.md#a-replica-is-old

      - alert: NovaCronReplicaMissing
        expr: novacron_vm_replica_timestamp_seconds == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} has waited an hour for its first replica"
          description: No other node can take it, or the first copy is slow. `novacron vm show` says which.
          runbook: docs/runbook/alerts.md#a-replica-is-old

  - name: novacron-cluster
    rules:
      - alert: NovaCronReleasesMixed
        expr: novacron_cluster_nodes{status="older"} > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} knows {{ $value }} nodes of an older release"
          description: They take no machines from this one. `novacron nodes` names them.
          runbook: docs/runbook/alerts.md#nodes-are-missing

      - alert: NovaCronDatabaseAway
        expr: novacron_database_away == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not reach its database server"
          description: "`novacron status` says why. The node reconnects by itself."
          runbook: docs/runbook/database-away.md

      - alert: NovaCronCertificateExpiring
        expr: novacron_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: It was not renewed. Once it has expired, other nodes refuse this one.
          runbook: docs/runbook/expired-certificate.md

      - alert: NovaCronClockStepped
        expr: novacron_clock_step_seconds != 0
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ $labels.instance }} jumped by {{ $value | humanizeDuration }}"
          description: Certificates and tokens depend on it. Check it with `timedatectl`.
          runbook: docs/runbook/clock-set-back.md

  - name: novacron-monitoring
    rules:
      - alert: NovaCronAlertsUndelivered
        expr: increase(novacron_alert_deliveries_total{outcome="failed"}[10m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot send alerts by {{ $labels.receiver }}"
          description: "`novacron alerts test` says why."
          runbook: docs/runbook/alerts.md#monitoring-loses-data

      - alert: NovaCronSpansDropped
        expr: increase(novacron_trace_spans_total{outcome="dropped"}[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} drops spans"
          description: The collector is away, too slow, or rejects them. The log says why.
          runbook: docs/runbook/alerts.md#monitoring-loses-data
