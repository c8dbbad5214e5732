"""Metrics of outgoing migrations."""

from novacron.observe import Counter, Histogram

MIGRATIONS = Counter(
    "novacron_vm_moves_total",
    "Outgoing VM migrations, by result: done, failed, cancelled.",
    ("result",),
)
# Prometheus sees no increase in a series that begins with 1.
for _result in ("done", "failed", "cancelled"):
    MIGRATIONS.inc(_result, by=0)
BYTES = Counter(
    "novacron_vm_move_bytes_total",
    "Bytes sent for VM migrations, by part: memory, disks, files (images and snapshots).",
    ("part",),
)
SECONDS = Histogram(
    "novacron_vm_move_seconds",
    "Duration of outgoing VM migrations.",
    buckets=(1.0, 3.0, 10.0, 30.0, 100.0, 300.0, 1000.0, 3000.0, 10000.0),
)
DOWNTIME = Histogram(
    "novacron_vm_move_downtime_seconds",
    "Downtime of running VMs during migration.",
    buckets=(0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0),
)
