# Prometheus alert rules for NovaCron nodes. Load with rule_files in prometheus.yml; check with
# `promtool check rules alerts.yaml`. The job of the scrape configuration must be called novacron.
# Each node evaluates these rules as well: docs/guide/monitoring.md. alertmanager.yaml groups their alerts.
groups:
  - name: novacron-node
    rules:
      - alert: NovaCronNodeDown
        expr: up{job="novacron"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond to scrapes"
          description: The node is down or stopping, or its metrics listener is down. Check /livez on its API.
          runbook: docs/runbook/alerts.md#a-node-is-down

      - alert: NovaCronNodeDegraded
        expr: novacron_node_state{state="degraded"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is degraded"
          description: A component runs on its fallback or is down. `novacron status` shows which, and why.
          runbook: docs/runbook/alerts.md#a-component-is-unavailable

      - alert: NovaCronNodeFailed
        expr: novacron_node_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} failed and is stopping"
          description: A critical component has failed permanently. `novacron logs` shows why.
          runbook: docs/runbook/alerts.md#a-node-is-down

      - alert: NovaCronNodeLost
        expr: novacron_node_lost == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.peer }} is down, or cut off from the quorum"
          description: Its lease has expired. `novacron nodes` shows since when, and where its VMs run.
          runbook: docs/runbook/dead-node.md

      - alert: NovaCronNodeUnknown
        expr: novacron_node_unreachable == 1
        for: 5m
        labels: {severity: warning, status: unknown}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}"
          description: That node may be down, or unreachable from this node only. `novacron nodes` shows which peers reach it.
          runbook: docs/runbook/alerts.md#nodes-are-missing

      - alert: NovaCronNodeIsolated
        expr: novacron_cluster_nodes{status="unknown"} > 1 unless on (instance) novacron_cluster_nodes{status!="unknown"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches none of the {{ $value }} other nodes"
          description: Its host is cut off from the network, or all other hosts are down. Check its cable and switch port first.
          runbook: docs/runbook/alerts.md#nodes-are-missing

      - alert: NovaCronNetworkDown
        expr: novacron_network_paths_down > 0
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.network }} network is down from {{ $labels.instance }} towards {{ $labels.nodes }}"
          description: The nodes use their other network, and have none left to fall back on. `novacron peers` shows each path, and why it is down.
          runbook: docs/runbook/network-down.md

      - alert: NovaCronComponentDown
        expr: novacron_component_state{state="failed"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} is down"
          description: The component is being restarted with back-off. `novacron components` shows why it fails.
          runbook: docs/runbook/alerts.md#a-component-is-unavailable

      - alert: NovaCronVoterDown
        expr: novacron_state_votes == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not serving the cluster state"
          description: A voter is down, or the quorum is lost. `novacron cluster status` shows which, and the effect of another loss.
          runbook: docs/runbook/alerts.md#nodes-are-missing

      - alert: NovaCronComponentUnhealthy
        expr: novacron_component_health{state="unhealthy"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} reports that it is unhealthy"
          description: "`novacron components` shows the details."
          runbook: docs/runbook/alerts.md#a-component-is-unavailable

      - alert: NovaCronComponentFlapping
        expr: increase(novacron_component_restorations_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.component }} of {{ $labels.instance }} was restored {{ $value | printf "%.0f" }} times in an hour'
          description: The component keeps failing after each restart. `novacron logs` shows why.
          runbook: docs/runbook/alerts.md#a-component-is-unavailable

      - alert: NovaCronRestarting
        expr: changes(process_start_time_seconds{job="novacron"}[30m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is restarting repeatedly"
          description: "`novacron.boot --analyze` shows from the saved reports where the boots stop."
          runbook: docs/runbook/alerts.md#a-node-is-down

  - name: novacron-boot
    rules:
      - alert: NovaCronStartsOnRetriesOnly
        expr: novacron_component_retries_total > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.component }} of {{ $labels.instance }} needed retries to start"
          description: The component is running, but a dependency was slow or flaky and may fail the next boot.
          runbook: docs/runbook/alerts.md#a-boot-is-slow

      - alert: NovaCronBootSlow
        expr: novacron_boot_seconds > 25
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} took {{ $value | printf "%.1f" }} s to boot'
          description: A boot times out after 30 s. `novacron.boot --analyze blame` shows which component was slow.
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
          runbook: docs/runbook/alerts.md#resources-are-low

      - alert: NovaCronThreadsExhausted
        expr: novacron_trio_threads_waiting > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "work on {{ $labels.instance }} is waiting for a worker thread"
          description: Usually a disk or a file system that hangs. Look for processes in state D.
          runbook: docs/runbook/alerts.md#resources-are-low

      - alert: NovaCronDescriptorsRunningOut
        expr: process_open_fds{job="novacron"} / process_max_fds{job="novacron"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses 80 % of its file descriptors"
          description: At the limit it cannot accept connections. Raise LimitNOFILE or find the leak.
          runbook: docs/runbook/alerts.md#resources-are-low

      - alert: NovaCronMemoryHigh
        expr: process_resident_memory_bytes{job="novacron"} > 1073741824
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory"
          description: An idle node uses about 140 MiB, and the cache is bounded by cache.max_bytes.
          runbook: docs/runbook/alerts.md#resources-are-low

      - alert: NovaCronApiErrors
        expr: sum by (instance) (rate(novacron_http_requests_total{listener="api",status=~"5.."}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the API of {{ $labels.instance }} is returning server errors (5xx)"
          description: Find the incident number of each 500 response with `novacron logs`.
          runbook: docs/runbook/alerts.md#calls-fail

      - alert: NovaCronApiDenials
        expr: increase(novacron_api_denied_total[10m]) > 50
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.0f" }} calls to the API of {{ $labels.instance }} were denied in ten minutes'
          description: A client is using a revoked token or guessing credentials. `novacron audit show` shows the caller and address.
          runbook: docs/runbook/alerts.md#calls-fail

      - alert: NovaCronAuditLogContradicted
        expr: novacron_audit_anchor_conflicts_total > 0
        labels: {severity: critical}
        annotations:
          summary: "the audit log of {{ $labels.instance }} does not match its anchors"
          description: The log was rewritten, truncated or restored to an older state, or an anchor was forged.
          runbook: docs/runbook/audit-broken.md

      - alert: NovaCronMetricsDropped
        expr: novacron_metrics_dropped_series > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} leaves {{ $value }} time series out of its metrics"
          description: A metric has more than 1000 label sets, which is a bug in the node.
          runbook: docs/runbook/alerts.md#monitoring-loses-data

  - name: novacron-transfers
    rules:
      - alert: NovaCronTransfersFailed
        expr: increase(novacron_dwcp_transfers_ended_total{result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.0f" }} transfers of {{ $labels.instance }} failed in 15 minutes'
          description: "`novacron transfers` shows the cause and remedy. Partial data is kept for dwcp.amst.keep_partial."
          runbook: docs/runbook/transfer-refused.md

      - alert: NovaCronTransferStalled
        expr: sum by (instance) (novacron_dwcp_transfers{state=~"connecting|moving"}) > 0 unless sum by (instance) (rate(novacron_dwcp_bytes_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} transfers of {{ $labels.instance }} are stalled"
          description: Usually the data port (dwcp.amst.port) of the other node is closed, or the node is down.
          runbook: docs/runbook/transfer-stalled.md

      - alert: NovaCronLinkFramesRefused
        expr: increase(novacron_dwcp_bad_frames_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} rejected {{ $value | printf "%.0f" }} frames from other nodes in an hour'
          description: An authentication tag or checksum did not match, so the frames were discarded. TCP's checksum catches nearly all line errors; look for faulty RAM or NICs, or for tampering.
          runbook: docs/runbook/alerts.md#a-link-is-faulty

      - alert: NovaCronStreamsLost
        expr: increase(novacron_dwcp_streams_lost_total[10m]) > 100
        labels: {severity: info}
        annotations:
          summary: '{{ $labels.instance }} lost {{ $value | printf "%.0f" }} data connections in ten minutes'
          description: The connections are reopened automatically. Something between the nodes drops them, or the peer keeps restarting.
          runbook: docs/runbook/alerts.md#a-link-is-faulty

  - name: novacron-machines
    rules:
      - alert: NovaCronVmDown
        expr: novacron_vm_down == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} should be running but is not"
          description: The VM fails to start, hangs, or was paused by a full disk or a lost quorum. `novacron vm show` shows which.
          runbook: docs/runbook/alerts.md#a-vm-is-not-running

      - alert: NovaCronVmDiskFailing
        expr: novacron_vm_disk_failing == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} is paused by I/O errors in pool {{ $labels.pool }}"
          description: It continues once the pool works and a quorum confirms its owner. `novacron vm show` shows what it waits for.
          runbook: docs/runbook/disk-errors.md#a-vm-is-paused

      - alert: NovaCronVmDiskError
        expr: time() - novacron_vm_disk_error_timestamp_seconds < 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} has had an I/O error in pool {{ $labels.pool }}"
          description: The node has paused it, and resumes or restarts it. The cause is in the host's storage, and can return.
          runbook: docs/runbook/disk-errors.md#a-vm-has-had-an-error

      - alert: NovaCronVmCrashed
        expr: time() - novacron_vm_crash_timestamp_seconds < 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} crashed"
          description: "`novacron vm show` shows how the VM exited, and whether its restart policy restarted it."
          runbook: docs/runbook/alerts.md#a-vm-is-not-running

      - alert: NovaCronVmTakenOver
        # The last line is for a node that names no peer, as one of release 0.2.0.
        expr: >-
          (time() - novacron_vm_takeover_timestamp_seconds < 900)
          * ignoring (peer) group_left (peer) novacron_vm_takeover_peer
          or ignoring (peer) time() - novacron_vm_takeover_timestamp_seconds < 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} was taken over from {{ $labels.peer }}"
          description: The VM boots as after a power cut. If it runs from a replica, writes since the last replication round are lost.
          runbook: docs/runbook/alerts.md#a-vm-failed-over

      - alert: NovaCronVmExposed
        expr: novacron_vm_exposed == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} is without its fail-over"
          description: No other node would start the VM if this one were lost. `novacron vm show` shows why.
          runbook: docs/runbook/alerts.md#a-vm-cannot-fail-over

      # The other kinds have alerts of their own.
      - alert: NovaCronVmPromiseBroken
        expr: novacron_vm_promise_broken{kind=~"autostart|start_order|near|away_from|port"} == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "the {{ $labels.kind }} that was asked for {{ $labels.vm }} does not hold"
          description: "`novacron vm check` shows why, and what to do."
          runbook: docs/runbook/alerts.md#something-that-was-asked-for-a-vm-does-not-hold

      - alert: NovaCronVmUnfenced
        expr: novacron_vm_unfenced == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "a fail-over of {{ $labels.vm }} on {{ $labels.instance }} could corrupt its disks"
          description: Its shared directory has no fence against late writes. `novacron cluster status` shows why. Use NFS 4 with working locks, or set vm.watchdog.
          runbook: docs/runbook/alerts.md#a-pool-has-no-fence

      - alert: NovaCronHostCutOff
        expr: novacron_host_cut_off == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $labels.lost }}"
          description: Its fail-over VMs move to hosts that still have it, and all others stay. `novacron vm show` says why a VM stays.
          runbook: docs/runbook/cut-off-host.md

      - alert: NovaCronHostOverloaded
        expr: novacron_host_overloaded == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is short of {{ $labels.resource }}, and no migration relieves it"
          description: Automatic balancing has found no VM to move. `novacron rebalance --auto status` says why each one stays.
          runbook: docs/runbook/alerts.md#a-host-is-overloaded

      - alert: NovaCronKvmLost
        expr: novacron_kvm_lost == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost KVM"
          description: Its VMs start emulated, and run many times slower. `novacron doctor` shows the cause.
          runbook: docs/runbook/alerts.md#a-host-has-lost-kvm

      - alert: NovaCronPoolFilling
        expr: novacron_pool_free_bytes / novacron_pool_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "pool {{ $labels.pool }} of {{ $labels.instance }} has {{ $value | humanizePercentage }} free"
          description: VMs are paused when their pool is full. Delete snapshots or images, or migrate VMs away.
          runbook: docs/runbook/alerts.md#a-pool-fills-up

      - alert: NovaCronSanPathDown
        expr: novacron_lvm_failed_paths > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost a path to pool {{ $labels.pool }}"
          description: Its VMs run on over the other paths. `novacron doctor` names the path.
          runbook: docs/runbook/san.md#a-path-is-down

      - alert: NovaCronSanUnreachable
        expr: novacron_lvm_unreachable == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the LUN of pool {{ $labels.pool }}"
          description: Its VMs in that pool wait or are paused, and continue when the LUN returns.
          runbook: docs/runbook/san.md#the-array-is-unreachable

      - alert: NovaCronSanLockedOut
        expr: novacron_lvm_locked_out == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is locked out of pool {{ $labels.pool }}"
          description: The array refuses its writes, so its VMs in that pool are paused. It registers again once it reaches a quorum.
          runbook: docs/runbook/san.md#a-host-is-locked-out

      - alert: NovaCronSanReservationsLost
        expr: novacron_lvm_reservations_lost == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot rely on the reservations of pool {{ $labels.pool }}"
          description: The pool's VMs run on, but cannot fail over. Enable SCSI-3 reservations on the array, or repeat `novacron pool add` for a new LUN; `novacron doctor` says which.
          runbook: docs/runbook/san.md#the-array-has-lost-its-reservations

      - alert: NovaCronVolumeGroupFull
        expr: novacron_lvm_full == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "pool {{ $labels.pool }} of {{ $labels.instance }} is full"
          description: Its VMs run on, but no disk or snapshot can be created. Purge the trash, or grow the LUN.
          runbook: docs/runbook/san.md#the-pool-is-full

      - alert: NovaCronMovesFailed
        expr: increase(novacron_vm_moves_total{result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "a VM failed to migrate from {{ $labels.instance }}"
          description: The VM stays on its node. `novacron task list --all` shows the reason.
          runbook: docs/runbook/alerts.md#a-migration-failed

      - alert: NovaCronReplicaBehind
        # The last line is for a node that names no peer, as one of release 0.2.0.
        expr: >-
          (time() - (novacron_vm_replica_timestamp_seconds > 0) > 2 * novacron_vm_replica_interval_seconds)
          * ignoring (peer) group_left (peer) novacron_vm_replica_peer
          or ignoring (peer) time() - (novacron_vm_replica_timestamp_seconds > 0) > 2 * novacron_vm_replica_interval_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the replica of {{ $labels.vm }} on {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: Newer writes would be lost if the node failed. `novacron vm show` shows why the replica is behind.
          runbook: docs/runbook/alerts.md#a-replica-is-old

      - alert: NovaCronReplicaMissing
        expr: novacron_vm_replica_timestamp_seconds == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vm }} on {{ $labels.instance }} is waiting for its first replica"
          description: No other node can hold the replica, or the initial copy is slow. `novacron vm show` shows which.
          runbook: docs/runbook/alerts.md#a-replica-is-old

      - alert: NovaCronSiteLinkOverloaded
        expr: novacron_site_protection_load_ratio > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "protection {{ $labels.protection }} cannot keep its interval to site {{ $labels.site }}"
          description: Its VMs change about as fast as the predicted bandwidth or the limit allows, or faster. `novacron site status` shows the rates.
          runbook: docs/runbook/site-copies.md#the-link-cannot-keep-up

      - alert: NovaCronSiteCopyLate
        expr: time() - (novacron_site_copy_timestamp_seconds > 0) > 2 * novacron_site_copy_interval_seconds + 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the copy of {{ $labels.vm }} at site {{ $labels.site }} is {{ $value | humanizeDuration }} old"
          description: Newer writes would be lost with this site. `novacron site status` shows why the copy is late.
          runbook: docs/runbook/site-copies.md#a-copy-is-late-or-failing

      - alert: NovaCronSiteCopyFailing
        expr: novacron_site_copy_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the rounds of {{ $labels.vm }} to site {{ $labels.site }} fail"
          description: Rounds fail, or that site does not confirm the copy. `novacron site status` shows the cause.
          runbook: docs/runbook/site-copies.md#a-copy-is-late-or-failing

      - alert: NovaCronSiteHeldCopiesLate
        expr: novacron_site_held_copies{state="late"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "copies from site {{ $labels.site }} are late"
          description: That site may be down, and then raises no alert itself. `novacron site status` shows the age of each copy.
          runbook: docs/runbook/site-copies.md#a-copy-is-late-or-failing

      - alert: NovaCronSiteStorageAlmostFull
        expr: novacron_site_storage_used_bytes / novacron_site_storage_limit_bytes > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the copies from site {{ $labels.site }} take over 90 % of their storage limit"
          description: At the limit, new rounds are refused and the history stays. `novacron site status` shows what each copy takes.
          runbook: docs/runbook/site-copies.md#the-storage-is-full

      - alert: NovaCronSiteCopyDamaged
        expr: increase(novacron_site_damaged_arrivals_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a VM on {{ $labels.instance }} was made from a damaged copy"
          description: Part of its disk is not what the other site sent. `novacron task list --all` names the VM.
          runbook: docs/runbook/site-copies.md#a-copy-is-damaged

      - alert: NovaCronBackupFailed
        expr: novacron_backup_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "the last backup of {{ $labels.vm }} to {{ $labels.target }} failed"
          description: Earlier backups are unchanged. `novacron task list --all` shows the cause.
          runbook: docs/runbook/alerts.md#a-backup-failed-or-is-overdue

      - alert: NovaCronBackupOverdue
        expr: novacron_backup_overdue_seconds > 6 * 3600
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "the {{ $labels.schedule }} backup of {{ $labels.vm }} is {{ $value | humanizeDuration }} overdue"
          description: It fails, or is still running. `novacron backup schedule` shows the last error.
          runbook: docs/runbook/alerts.md#a-backup-failed-or-is-overdue

      - alert: NovaCronBackupVerificationFailed
        expr: novacron_backup_verification_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "the backup of {{ $labels.vm }} in {{ $labels.target }} failed verification"
          description: It may be impossible to restore. `novacron backup status` shows the cause.
          runbook: docs/runbook/alerts.md#a-backup-failed-verification

      - alert: NovaCronBackupRetentionFailed
        expr: novacron_backup_retention_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot delete the expired backups of schedule {{ $labels.schedule }}"
          description: The target will fill up. `novacron task list --all` shows the cause.
          runbook: docs/runbook/alerts.md#a-backup-failed-or-is-overdue

      - alert: NovaCronLiveRestoreWaiting
        expr: novacron_backup_live_restore_waiting == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the live restore of {{ $labels.vm }} on {{ $labels.instance }} is copying nothing"
          description: Until the copy ends, the VM needs its backup, and gets no new one. `novacron vm show` shows the cause.
          runbook: docs/runbook/alerts.md#a-live-restore-waits

      - alert: NovaCronImportWaiting
        expr: novacron_import_waiting == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the import of {{ $labels.vm }} on {{ $labels.instance }} is copying nothing"
          description: Until the copy ends, the VM needs its source, and is paused if it lacks a block. `novacron vm show` shows the cause.
          runbook: docs/runbook/alerts.md#an-import-waits-or-is-halted

      - alert: NovaCronImportHalted
        expr: novacron_import_halted == 1
        labels: {severity: critical}
        annotations:
          summary: "the import of {{ $labels.vm }} on {{ $labels.instance }} was halted"
          description: The VM's disks have changed at the source before they were copied, so the VM cannot run here. `novacron vm show` shows the cause.
          runbook: docs/runbook/alerts.md#an-import-waits-or-is-halted

  - name: novacron-cluster
    rules:
      - alert: NovaCronReleasesMixed
        expr: novacron_cluster_nodes{status="older"} > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} peers on an older release"
          description: This node cannot place new VMs on them. `novacron nodes` lists them.
          runbook: docs/runbook/alerts.md#nodes-are-missing

      - alert: NovaCronGatewayMissing
        expr: novacron_guest_network_gateway_missing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows of no working gateway for network {{ $labels.network }}"
          description: Its guests have no DHCP, DNS, NAT or published ports. `novacron doctor` shows the cause.
          runbook: docs/runbook/alerts.md#a-network-has-no-gateway

      - alert: NovaCronGuestsCutOff
        expr: novacron_guest_network_obstacle{code=~"path.*|bridge.*|network.tunnel|network.unavailable"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} on {{ $labels.instance }}: {{ $labels.cause }}"
          description: "Guests are cut off. To repair it, {{ $labels.remedy }}."
          runbook: docs/runbook/host-network.md#guests-are-cut-off

      - alert: NovaCronNetworkConflict
        expr: novacron_guest_network_obstacle{code=~"network.port_in_use|network.address_in_use|network.overlap"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} on {{ $labels.instance }}: {{ $labels.cause }}"
          description: "To end the conflict, {{ $labels.remedy }}."
          runbook: docs/runbook/host-network.md#the-host-collides-with-a-network

      - alert: NovaCronDatabaseAway
        expr: novacron_database_away == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its database server"
          description: "`novacron status` shows the cause. The node reconnects automatically."
          runbook: docs/runbook/database-away.md

      - alert: NovaCronCertificateExpiring
        expr: novacron_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: The certificate was not renewed. Once it expires, other nodes reject this node.
          runbook: docs/runbook/expired-certificate.md

      - alert: NovaCronApiCertificateExpiring
        expr: novacron_api_certificate_expiring == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the certificate of the page and the API on {{ $labels.instance }} was not renewed"
          description: Once it expires, browsers and programs reject it. `novacron doctor` shows the date.
          runbook: docs/runbook/expired-certificate.md#the-pages-certificate

      - alert: NovaCronApiCertificateUnusable
        expr: novacron_api_certificate_unusable == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the files of api.certificate"
          description: The node serves the previous certificate or the cluster's. `novacron doctor` shows the cause.
          runbook: docs/runbook/expired-certificate.md#the-pages-certificate

      - alert: NovaCronClockStepped
        expr: novacron_clock_step_seconds != 0
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ $labels.instance }} jumped by {{ $value | humanizeDuration }}"
          description: Certificates and tokens depend on the clock. Check it with `timedatectl`.
          runbook: docs/runbook/clock-set-back.md

  - name: novacron-monitoring
    rules:
      - alert: NovaCronAlertsUndelivered
        expr: increase(novacron_alert_deliveries_total{outcome="failed"}[10m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot send alerts by {{ $labels.receiver }}"
          description: "`novacron alerts test` shows the cause."
          runbook: docs/runbook/alerts.md#monitoring-loses-data

      - alert: NovaCronSpansDropped
        expr: increase(novacron_trace_spans_total{outcome="dropped"}[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} drops spans"
          description: The collector is unavailable, too slow, or rejects the spans. `novacron logs` shows which.
          runbook: docs/runbook/alerts.md#monitoring-loses-data
