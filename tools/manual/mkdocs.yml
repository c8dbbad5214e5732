# `make manual` builds the manual into the package, from where each node serves it.
site_name: NovaCron manual
docs_dir: ../../docs
site_dir: ../../novacron/api/web/manual
exclude_docs: |
  /reference/novacron.1

# Links name files, so the pages also work from a directory.
use_directory_urls: false
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

# The stock themes need inline scripts, which the node's content security policy forbids.
theme:
  name: null
  custom_dir: theme
  static_templates: [search.html]
  search_index_only: true
hooks: [hooks.py]
plugins: [search]

# By what an operator does, the most frequent first.
nav:
  - Start here:
      - Overview: index.md
      - guide/concepts.md
      - guide/quick-start.md
      - guide/install.md
      - guide/from-proxmox.md
      - guide/from-vmware.md
      - guide/moving-in.md
      - guide/trial-report.md
      - guide/preparing-guests.md
      - guide/moving-in-waves.md
      - guide/moving-in-networks.md
      - guide/moving-in-limits.md
  - Run VMs:
      - guide/virtual-machines.md
      - guide/command-line.md
      - guide/dry-runs.md
      - guide/checking-vms.md
      - guide/web-page.md
      - guide/hosts-in-the-page.md
      - guide/images.md
      - guide/templates.md
      - guide/snapshots.md
      - guide/rebuilding.md
      - guide/guest-networks.md
      - guide/firewalls.md
      - guide/hardware.md
      - guide/windows.md
      - guide/growing.md
      - guide/large-vms.md
      - guide/guest-speed.md
      - guide/cpu-models.md
      - guide/importing.md
      - guide/apply.md
      - guide/opentofu.md
      - guide/opentofu-vms.md
      - guide/opentofu-backups.md
      - guide/ansible.md
  - Back up and restore:
      - guide/backups.md
      - guide/backup-schedules.md
      - guide/restoring.md
      - guide/backup-files.md
      - guide/live-restore.md
  - Maintain hosts:
      - guide/monitoring.md
      - guide/migration.md
      - guide/balancing.md
      - guide/maintenance.md
      - guide/upgrade.md
      - guide/apt-repository.md
      - guide/debian-upgrade.md
      - guide/shutdown.md
      - guide/configuration.md
  - Fix a problem:
      - runbook/README.md
      - runbook/alerts.md
      - runbook/full-disk.md
      - runbook/disk-errors.md
      - runbook/dead-node.md
      - runbook/cut-off-host.md
      - runbook/host-network.md
      - runbook/network-down.md
      - runbook/backup-target.md
      - runbook/component-down.md
      - runbook/locked-out.md
      - runbook/join-refused.md
      - runbook/peer-refused.md
      - runbook/ceph.md
      - runbook/san.md
      - runbook/san-rescue.md
      - runbook/lost-pool.md
      - runbook/site-copies.md
      - runbook/site-unreachable.md
      - runbook/site-lost.md
      - runbook/cluster-state.md
      - runbook/cluster-lost.md
      - runbook/clock-set-back.md
      - runbook/expired-certificate.md
      - runbook/certificate-revoked.md
      - runbook/authority-key.md
      - runbook/lost-master-key.md
      - runbook/hsm-away.md
      - runbook/audit-broken.md
      - runbook/transfer-refused.md
      - runbook/transfer-stalled.md
      - runbook/database-away.md
      - runbook/database-corrupt.md
      - runbook/restore-database.md
      - runbook/cache-away.md
      - guide/boot-analysis.md
  - Give people access:
      - guide/logins.md
      - guide/projects.md
      - guide/project-names.md
      - guide/access.md
      - guide/directory.md
      - guide/identity-provider.md
      - guide/provider-recipes.md
      - guide/audit.md
  - Build a cluster:
      - guide/production.md
      - guide/cluster-test.md
      - guide/cluster.md
      - guide/pools.md
      - guide/shared-storage.md
      - guide/ceph.md
      - guide/san.md
      - guide/san-space.md
      - guide/san-limits.md
      - guide/availability.md
      - guide/failover-waits.md
      - guide/two-networks.md
      - guide/cut-off-hosts.md
      - guide/watchdog.md
      - guide/network.md
      - guide/cluster-size.md
  - Add a second site:
      - guide/sites-pairing.md
      - guide/sites-protection.md
      - guide/sites-recovery.md
      - guide/sites-apply.md
  - Secure a cluster:
      - guide/security.md
      - guide/certificate.md
      - guide/secrets.md
      - guide/confinement.md
  - Integrate and tune:
      - guide/api.md
      - guide/api-retries.md
      - guide/api-changes.md
      - guide/api-lists.md
      - guide/transfers.md
      - guide/prediction.md
      - guide/database.md
  - Look up:
      - reference/glossary.md
      - reference/cli.md
      - reference/web-page-exceptions.md
      - reference/messages.md
      - reference/configuration.md
      - reference/apply-file.md
      - reference/opentofu.md
      - reference/rest.md
      - reference/tasks.md
      - reference/metrics.md
      - reference/access.md
      - reference/quick-reference.md
      - reference/data-directory.md
      - reference/disk-claims.md
      - reference/release-notes.md
      - reference/mixed-releases.md
      - reference/figures.md
      - reference/figures-clusters.md
      - reference/figures-guests.md
      - reference/figures-large-disks.md
      - reference/figures-trials.md
      - reference/figures-gate.md
      - reference/environment.md
      - reference/boot-report.md
      - reference/peer-protocol.md
      - reference/peer-requests.md
      - reference/amst-protocol.md
      - reference/amst-links.md
  - Change NovaCron:
      - internals/architecture.md
      - internals/contributing.md
      - internals/gate.md
      - internals/features.md
      - internals/promises.md
      - internals/vms.md
      - internals/migration-speed.md
      - internals/migration-disks.md
      - internals/migration-downtime.md
      - internals/migration-failover.md
      - internals/balancing.md
      - internals/large-clusters.md
      - internals/large-lists.md
      - internals/large-failover.md
      - internals/overload.md
      - internals/vm-location.md
      - internals/pool-drivers.md
      - internals/merges.md
      - internals/disk-errors.md
      - internals/file-reader.md
      - internals/saved-files.md
      - internals/state.md
      - internals/shutdown.md
      - internals/failover-in-tasks.md
      - internals/outages.md
      - internals/shared-directory-fencing.md
      - internals/nfs-late-writes.md
      - internals/lvm-fencing.md
      - internals/lvm-metadata.md
      - internals/projects.md
      - internals/trust.md
      - internals/secrets.md
      - internals/transport.md
      - internals/encoding.md
      - internals/native.md
      - internals/sites-transport.md
      - internals/sites-rounds.md
      - internals/sites-recovery.md
      - internals/boot.md
      - internals/boot-graph.md
      - internals/faults.md
      - internals/simulation.md
      - adr/0001-component-based-architecture.md
      - adr/0002-four-phases.md
      - adr/0003-fail-fast.md
      - adr/0004-graceful-degradation.md
      - adr/0005-parallel-start.md
