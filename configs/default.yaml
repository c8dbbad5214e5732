# Every configuration key of a NovaCron node, at its default. Generated: `novacron config default`.
# A node needs no file at all. Copy the keys you change, not the whole file: what a file sets
# wins over the profile of dwcp.mode.

# The node itself.
system:
  # Node UUID to adopt at the first boot. Later boots use the stored identity and refuse
  # another.
  # Accepts a UUID in lower case, or null.
  node_id: null
  # What people call the node; others can be told to reach it by that. Unset: the host name.
  # Accepts 1 to 63 letters, digits, dots, hyphens and underscores, or null.
  name: null
  # Directory of everything the node keeps. Unset: /var/lib/novacron for root, else
  # ${XDG_DATA_HOME:-~/.local/share}/novacron.
  # Accepts text, or null.
  data_dir: null
  # Least severe level that is logged. Reloadable with SIGHUP.
  # Accepts one of debug, info, warning, error.
  log_level: info
  # What standard error gets: console (live view), plain lines, or JSON lines. auto: console on
  # a terminal, else plain.
  # Accepts one of auto, console, plain, json.
  log_format: auto
  # Also write JSON lines to log/novacron.log in the data directory.
  # Accepts true or false.
  log_file: true
  # Rotate the log file at this size, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 65536.
  log_file_bytes: 16777216
  # Rotated log files that are kept.
  # Accepts a whole number, at least 1 and at most 100.
  log_file_count: 5

# How the node boots, is supervised and stops.
boot:
  # dataflow starts a component the moment its last dependency is ready.
  # Accepts one of dataflow, level, sequential.
  schedule: dataflow
  # Components that may be starting at once.
  # Accepts a whole number, at least 1 and at most 10000.
  max_concurrency: 64
  # Component name to class: critical, degraded or warning.
  # Accepts a mapping of names, each to one of critical, degraded, warning.
  criticality: {}
  # Component name to seconds one start attempt may take.
  # Accepts a mapping of names, each to a number of seconds (or 90s, 5m), greater than 0 and at
  # most 31622400.
  start_timeout: {}

  # How a component's start is tried again after a retryable failure.
  retry:
    # Attempts in all, the first included.
    # Accepts a whole number, at least 1 and at most 20.
    attempts: 4
    # Seconds before the second attempt.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    delay: 1.0
    # Each later delay is this many times the one before.
    # Accepts a number, at least 1 and at most 10.
    factor: 2.0
    # Longest delay, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    max_delay: 30.0
    # Each delay varies by up to this fraction, either way.
    # Accepts a number, at least 0 and at most 1.
    jitter: 0.1
    # Seconds of healthy running after which the delay is the first one again.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    reset_after: 60.0

  # Longest time each phase may take, in seconds; then what is still starting is cancelled.
  deadlines:
    # Deadline of the pre_init phase, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    pre_init: 10.0
    # Deadline of the core phase, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    core: 20.0
    # Deadline of the services phase, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    services: 20.0
    # Deadline of the post_init phase, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    post_init: 10.0
    # Deadline of the whole boot, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    total: 30.0

  # The three steps of a stop.
  stop:
    # Seconds for work in flight to finish.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    drain: 30.0
    # Seconds for components to shut down in order.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    cleanup: 10.0
    # Seconds for cancelled tasks to end before the process exits regardless.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    force: 5.0

  # Continuous health checks.
  health:
    # Seconds between shallow checks of every component. Reloadable with SIGHUP.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    interval: 10.0
    # Seconds between deep checks of every component. Reloadable with SIGHUP.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    deep_interval: 30.0
    # Seconds an answer is reused. Reloadable with SIGHUP.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    cache: 5.0
    # Deep checks that must fail in a row before a component counts as failed. Reloadable with
    # SIGHUP.
    # Accepts a whole number, at least 1 and at most 100.
    failures: 3
  # Boot reports that are kept for --analyze.
  # Accepts a whole number, at least 1 and at most 1000.
  keep_reports: 10

# The least this host must have.
resources:
  # strict halts the boot on a host below the minimum; warn says so and goes on, and auto is the
  # same.
  # Accepts one of auto, strict, warn.
  enforce: auto
  # CPUs, after cgroup limits and affinity.
  # Accepts a whole number, at least 1.
  min_cpus: 4
  # Memory, after cgroup limits, in bytes. Up to 7 % less passes: firmware and kernel keep that
  # much of what is installed.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  min_memory_bytes: 8589934592
  # Size of the data directory's file system, in bytes. Up to 7 % less passes: file systems keep
  # that much of their device.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  min_disk_bytes: 107374182400
  # Free space in the data directory below which the boot always halts, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  min_free_disk_bytes: 67108864
  # Seconds each environment probe may take before its fact is unknown.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  probe_timeout: 2.0

# Keys, certificates, tokens, audit.
security:
  # Reference to the master key: file:PATH (file: alone is secrets/master.key in the data
  # directory, made at the first boot), env:NAME or credential:NAME (systemd), 32 bytes in
  # base64; or pkcs11:token=TOKEN;object=LABEL, a key that stays in its hardware module (RFC
  # 7512). To change it, run `novacron keys rotate --master --to REFERENCE` first. Reloadable
  # with SIGHUP.
  # Accepts a reference: file:PATH, env:NAME, credential:NAME (systemd) or
  # pkcs11:token=…;object=….
  master_key: "file:"
  # Days after which a new data key is made. Old ones still open old data.
  # Accepts a whole number of days, at least 1 and at most 3650.
  key_rotation_days: 90
  # Days a node certificate is valid.
  # Accepts a whole number of days, at least 1 and at most 825.
  certificate_days: 90
  # Days before its expiry that a certificate is renewed.
  # Accepts a whole number of days, at least 1 and at most 800.
  renew_before_days: 30
  # Days the node's own certificate authority is valid.
  # Accepts a whole number of days, at least 30 and at most 36500.
  ca_days: 3650
  # PEM file of an outside authority to trust instead of the node's own. Needs certificate and
  # private_key.
  # Accepts text, or null.
  ca_certificate: null
  # PEM file of this node's certificate, issued outside.
  # Accepts text, or null.
  certificate: null
  # Reference (file:, env:, credential:) to the private key of certificate.
  # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
  private_key: null
  # Seconds the clock may be behind the newest time this node has seen before the boot says that
  # it was set back.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  clock_tolerance: 300.0
  # Size at which the audit log is continued in a new file, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 65536.
  audit_max_bytes: 67108864
  # When the audit log cannot be written: stop refuses changing calls, continue allows them and
  # says so.
  # Accepts one of stop, continue.
  audit_on_failure: stop
  # Path of the shared library of the hardware module that a pkcs11: master key is in.
  # Reloadable with SIGHUP.
  # Accepts text that matches ^/, or null.
  pkcs11_module: null
  # Reference (file:, env:, credential:) to the user PIN of its token. Reloadable with SIGHUP.
  # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
  pkcs11_pin: null
  # Seconds the module may take for one request, starting it and logging in included. It is
  # asked at the boot and when the master key changes, never between. Reloadable with SIGHUP.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  pkcs11_timeout: 10.0
  # Whether a crash of the node may leave a core dump. It would hold every key in use.
  # Accepts true or false.
  core_dumps: false
  # Seconds a node goes by what it has read of a token of the cluster: a revocation reaches it
  # by then at the latest, and while the database is away known tokens work so long.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  cluster_token_seconds: 15.0
  # Seconds between two anchors of the audit log in the database that the nodes share
  # (database.engine: postgresql). Whoever has the rights of root on this machine can rewrite
  # what was recorded since the last one, and nothing before it.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  audit_anchor_seconds: 300.0
  # Files of the audit log that stay at most, the newest included; 0 for all. What goes is noted
  # in the log, which stays verifiable.
  # Accepts a whole number, at least 0 and at most 100000.
  audit_keep_files: 0
  # Days after its last record that a file of the audit log is removed; 0 for never.
  # Accepts a whole number of days, at least 0 and at most 36500.
  audit_keep_days: 0

# Where the node's durable state is kept.
database:
  # sqlite: a file of this node. postgresql: a server that the nodes of a cluster share.
  # Accepts one of sqlite, postgresql.
  engine: sqlite
  # SQLite file. Unset: database/novacron.db in the data directory.
  # Accepts text, or null.
  path: null
  # Connections that may read at once.
  # Accepts a whole number, at least 1 and at most 64.
  readers: 4
  # Seconds to wait for a lock another process holds.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  busy_timeout: 5.0
  # Seconds a call may take, its wait for a connection included; a statement that runs longer is
  # interrupted.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  query_timeout: 30.0
  # Check of the file at boot.
  # Accepts one of quick, full, off.
  integrity_check: quick
  # Copies made before a migration that are kept.
  # Accepts a whole number, at least 0 and at most 100.
  backups: 3

  # The PostgreSQL that the nodes of a cluster share.
  postgresql:
    # host:port of each server, or the absolute directory of a Unix socket. Of several the one
    # that takes changes is used; where more than one does, the one that was promoted last.
    # Accepts a list in brackets, each text, at most 16 of them.
    hosts: ["127.0.0.1:5432"]
    # Name of the database on the server.
    # Accepts text.
    name: novacron
    # Role to log in as.
    # Accepts text.
    user: novacron
    # Reference (file:, env:, credential:) to the role's password. Read at each new connection.
    # Unset: none is sent; log in by certificate, or as the system's user by a Unix socket.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    password: null
    # verify-full: the server's certificate must name the host. verify-ca: an authority is
    # enough. off: in the clear, only to this machine unless plaintext is on. A Unix socket has
    # no TLS.
    # Accepts one of verify-full, verify-ca, off.
    tls: verify-full
    # Allow tls off to other machines. Everything can be read and changed on the way.
    # Accepts true or false.
    plaintext: false
    # PEM file of the authority that issues the server's certificate. Unset: those the system
    # trusts.
    # Accepts text, or null.
    ca_certificate: null
    # PEM file of this node's certificate for the server; saves a round trip against a password.
    # Accepts text, or null.
    certificate: null
    # Reference (file:, env:, credential:) to the private key of certificate.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    private_key: null
    # Connections that are kept open though idle.
    # Accepts a whole number, at least 0 and at most 1000.
    pool_min: 2
    # Most connections of this node; the server bounds all nodes'.
    # Accepts a whole number, at least 2 and at most 1000.
    pool_max: 8
    # Seconds a new connection to one server may take, TLS and login included.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    connect_timeout: 5.0
    # Seconds that what is safe to repeat is repeated after a conflict between transactions or a
    # lost connection. 0: never.
    # Accepts a number of seconds (or 90s, 5m), at least 0 and at most 3600.
    retry_for: 5.0
    # Seconds to wait for another node that is migrating the schema.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    migrate_timeout: 60.0

# The node's cache.
cache:
  # Memory for cached values, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 1024.
  max_bytes: 67108864
  # Seconds an entry lives unless its writer says otherwise.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  ttl: 300.0
  # Where values are kept. memory: in this process alone. redis: in a Redis the nodes share,
  # with this process's memory before it.
  # Accepts one of memory, redis.
  engine: memory

  # The Redis that the nodes of a cluster share; used where cache.engine is redis.
  redis:
    # host:port of the server. The host is the name its certificate must have.
    # Accepts host:port, or [address]:port for IPv6.
    address: "127.0.0.1:6379"
    # ACL user to log in as. Unset: the default user.
    # Accepts text, or null.
    user: null
    # Reference (file:, env:, credential:) to the user's password.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    password: null
    # Number of the logical database.
    # Accepts a whole number, at least 0 and at most 1000000.
    database: 0
    # verify-full: TLS, with the server's certificate and name checked. off: in the clear,
    # password included.
    # Accepts one of verify-full, off.
    tls: verify-full
    # PEM file of the authorities that may have issued the server's certificate. Unset: those
    # the operating system trusts.
    # Accepts text, or null.
    ca_certificate: null
    # PEM file of a client certificate. Needs private_key.
    # Accepts text, or null.
    certificate: null
    # Reference (file:, env:, credential:) to the private key of certificate.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    private_key: null
    # What every key and channel of this cluster begins with. Unset: novacron: and 16 digits of
    # the hash of the cluster's first authority.
    # Accepts visible ASCII characters, at most 128.
    prefix: null
    # Seconds after which no node serves a value any more, from when it began to be made: what
    # another node replaced is gone by then, whatever happens to servers, connections and
    # messages. The same on all nodes.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    max_staleness: 2.0
    # Seconds one call may take; then it counts as a miss.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    timeout: 0.5
    # Seconds in which a connection must be ready for use.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    connect_timeout: 1.0

# The peer listener and sessions to other nodes.
network:
  # Address the peer listener binds.
  # Accepts text.
  listen_address: "127.0.0.1"
  # Port of the peer listener; 0 takes a free one.
  # Accepts a whole number, at least 0 and at most 65535.
  port: 7401
  # host:port other nodes reach this one at. Unset: the bound address.
  # Accepts text, or null.
  advertise_address: null
  # host:port of peers to hold sessions with.
  # Accepts a list in brackets, each text, at most 1024 of them.
  seeds: []
  # Sessions at once; past it new connections wait in the kernel's backlog.
  # Accepts a whole number, at least 1 and at most 1000000.
  max_connections: 10000
  # Sessions at once from one address.
  # Accepts a whole number, at least 1 and at most 100000.
  max_connections_per_peer: 16
  # Seconds for TLS and the protocol handshake.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  handshake_timeout: 10.0
  # Seconds without a frame after which a session is closed.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  idle_timeout: 60.0
  # Seconds between pings.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  ping_interval: 5.0
  # Seconds for a TCP connection to a seed.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  connect_timeout: 10.0
  # Largest control frame, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 1024 and at most 67108864.
  max_frame_bytes: 1048576

# The distributed WAN communication protocol.
dwcp:
  # Network mode. auto measures it and uses the defaults; any other is forced, and names the
  # profile whose values replace the defaults.
  # Accepts one of auto, datacenter, internet, hybrid.
  mode: auto

  # The multi-stream transport that moves files and virtual machines between nodes.
  amst:
    # Address the data listener binds. Unset: the one of network.listen_address.
    # Accepts text, or null.
    listen_address: null
    # TCP port other nodes open data streams to; 0 takes a free one.
    # Accepts a whole number, at least 0 and at most 65535.
    port: 7403
    # auto: version 3 (many streams, C engine), or version 1 (one TLS stream) where a node
    # cannot. v3: version 1 with nobody. v1: only version 1.
    # Accepts one of auto, v3, v1.
    protocol: auto
    # off sends files in the clear, still with checksums; VMs stay encrypted. Needs dwcp.mode
    # datacenter, and the same on the other node.
    # Accepts one of on, off.
    encryption: "on"
    # auto: RDMA where both nodes have a device that works, TCP elsewhere.
    # Accepts one of auto, off.
    rdma: auto
    # RDMA device to use, such as mlx5_0. Unset: the first.
    # Accepts text, or null.
    rdma_device: null
    # Absolute directories that other nodes and operators may have read and written; relative
    # paths are below the first. Empty: transfers in the data directory.
    # Accepts a list in brackets, each text, at most 64 of them.
    directories: []
    # Fewest streams of one link.
    # Accepts a whole number, at least 1 and at most 256.
    streams_min: 1
    # Most streams of one link.
    # Accepts a whole number, at least 1 and at most 256.
    streams_max: 256
    # Streams a link starts with. 0: 1 on one host, 4 in a datacenter, else 8.
    # Accepts a whole number, at least 0 and at most 256.
    streams_start: 0
    # Unit that is checksummed, sent on one stream and resumed, in bytes.
    # Accepts a whole number of bytes (or 64MiB), at least 65536 and at most 4194304, a multiple
    # of 4096.
    chunk_bytes: 1048576
    # Memory for received payload of one link, in bytes. Bounds its rate: this much for each
    # round trip.
    # Accepts a whole number of bytes (or 64MiB), at least 4194304 and at most 4294967296.
    window_bytes: 67108864
    # Threads that move payload. 0: one for each CPU, at most 4.
    # Accepts a whole number, at least 0 and at most 16.
    threads: 0
    # Bytes a second this node sends in all transfers together. 0: no limit. Reloadable with
    # SIGHUP.
    # Accepts a whole number of bytes a second (or 10M, 800Mbit), at least 0.
    limit_bps: 0
    # Seconds without any stream to a node after which its link has failed.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    link_timeout: 30.0
    # Seconds an interrupted transfer keeps trying before it has failed.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    retry_for: 3600.0
    # Seconds that partial files of ended transfers are kept.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    keep_partial: 604800.0
    # Transfers at once; past it they wait.
    # Accepts a whole number, at least 1 and at most 4096.
    max_transfers: 64
    # Nodes with a data link at once.
    # Accepts a whole number, at least 1 and at most 4096.
    max_links: 64
    # TCP congestion control of data streams. auto: by the path, cubic on the same host and in
    # the datacenter (dctcp there with dwcp.acp.dctcp), else bbr; cubic where this process may
    # not use that.
    # Accepts auto, or the name of one the kernel offers, such as bbr.
    congestion: auto

  # The encoding of what is moved: codecs, and differences to what the receiver has.
  hde:
    # auto: for each chunk the codec that gets it over soonest, or none. off: as it is; the size
    # of what is sent then tells nothing about its content. lz4, zstd: always that one, where it
    # makes a chunk smaller.
    # Accepts one of auto, off, lz4, zstd.
    codec: auto
    # Level of zstd, where dwcp.hde.codec is zstd.
    # Accepts a whole number, at least -7 and at most 19.
    level: 3
    # Highest level of zstd that auto may take.
    # Accepts a whole number, at least -7 and at most 19.
    level_max: 9
    # CPU cores that encoding may use on this node; past it chunks are sent as they are. 0: as
    # many as there are dwcp.amst.threads.
    # Accepts a number, at least 0.0 and at most 64.0.
    cpu: 0.0
    # Whether a receiver looks for what it holds in other files before a file is moved. auto:
    # with nodes of other hosts, and before files are overwritten. always: with all. never: not
    # at all, and received files are not indexed.
    # Accepts one of auto, always, never.
    dedup: auto
    # Smaller files are neither indexed nor looked for, in bytes.
    # Accepts a whole number of bytes (or 64MiB), at least 262144.
    dedup_min_bytes: 4194304
    # Disk space of the index of received blocks, in bytes; files that were of no use for
    # longest are forgotten. 1 MiB is for about 1 GiB of files.
    # Accepts a whole number of bytes (or 64MiB), at least 1048576.
    index_max_bytes: 268435456
    # Tenant of transfers that name none, and of files without a mark of another one. What one
    # tenant has is never made use of for another.
    # Accepts letters, digits, dots, dashes and underscores.
    tenant: default
    # File of a dictionary for messages that novacron hde train made; used with nodes that have
    # the same one. Unset: the one that comes with the package.
    # Accepts text, or null.
    dictionary: null
    # Keep up to 1024 messages about transfers, with the names of files in them, in
    # dwcp/messages in the data directory, for novacron hde train --from-traffic.
    # Accepts true or false.
    keep_messages: false

  # Adaptive congestion prevention: what kind each path is, and how to send on it so that queues
  # do not build.
  acp:
    # auto: DCTCP to nodes within the datacenter, where both agree on ECN. Only where the
    # switches between them mark: no node can find that out.
    # Accepts one of auto, off.
    dctcp: "off"
    # on: pace each link so that it builds no queue on its path. off: leave that to TCP
    # congestion control.
    # Accepts one of on, off.
    queue: "on"
    # What a link is beside flows that fill the queue whatever it does. transfer: one flow,
    # however many streams it has. flow: as many as it has streams. greedy: it never yields to
    # delay.
    # Accepts one of transfer, flow, greedy.
    fairness: transfer

    # What the classes of traffic on one link get beside each other. Control has no weight: it
    # comes first.
    weights:
      # Weight of state synchronisation and urgent transfers.
      # Accepts a whole number, at least 1 and at most 1000.
      state: 16
      # Weight of migrations and normal transfers.
      # Accepts a whole number, at least 1 and at most 1000.
      migration: 4
      # Weight of background transfers.
      # Accepts a whole number, at least 1 and at most 1000.
      bulk: 1

  # Adaptive state synchronisation: where the state lies that the nodes share.
  ass:
    # auto: raft while a leader answers, else gossip. gossip, for a node far from the others: it
    # is made no voter, and machines come to it and leave it by migration only.
    # Accepts one of auto, gossip.
    mode: auto
    # Most nodes that keep the state by an etcd of their own; half of them, rounded down, may be
    # lost. 1: it stays on the node that has it.
    # Accepts 1, 3 or 5.
    voters: 3
    # TCP port of this node's etcd for other voters; 0 takes a free one.
    # Accepts a whole number, at least 0 and at most 65535.
    port: 7404
    # Whether the state begins on this node. The node that holds the cluster's authority needs
    # no word; where certificates come from outside, name one.
    # Accepts true or false.
    founder: false
    # http(s)://host:port of an etcd that runs already and is to keep the state; the same on all
    # nodes. Empty: the nodes run their own.
    # Accepts a list in brackets, each text, at most 16 of them.
    endpoints: []
    # PEM file of the authorities that may have issued the certificates of dwcp.ass.endpoints.
    # Unset: those the operating system trusts.
    # Accepts text, or null.
    ca_certificate: null
    # PEM file of a client certificate for dwcp.ass.endpoints.
    # Accepts text, or null.
    certificate: null
    # PEM file of the key of dwcp.ass.certificate, without a password.
    # Accepts text, or null.
    private_key: null
    # User of etcd to log in as. Unset: none.
    # Accepts text, or null.
    user: null
    # Reference (file:, env:, credential:) to the password of dwcp.ass.user.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    password: null

  # How paths to other nodes are measured, and the network mode is found.
  detection:
    # Seconds between two samples of each path.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    interval: 1.0
    # Round trips that a path is judged by, the newest.
    # Accepts a whole number, at least 5 and at most 100.
    samples: 10
    # How much better than the present mode another has to score to replace it; scores go from 0
    # to 1.
    # Accepts a number, at least 0 and at most 0.5.
    hysteresis: 0.1
    # Seconds a mode stays at least, once there is one.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    cool_down: 30.0

# Virtual machines of this host.
vm:
  # auto: KVM where a short probe finds it fast, else emulation (tcg). `novacron status` says
  # which and why.
  # Accepts one of auto, kvm, tcg.
  accelerator: auto
  # QEMU's program. Unset: qemu-system-x86_64 of the search path.
  # Accepts text, or null.
  qemu: null
  # Name to absolute directory of pools that images and disks may lie in, besides local, which
  # is in the data directory.
  # Accepts a mapping of names, each to text.
  pools: {}
  # Those of vm.pools that every node mounts.
  # Accepts a list in brackets, each text, at most 64 of them.
  shared_pools: []
  # Bridges of this host that machines may be connected to.
  # Accepts a list in brackets, each text, at most 64 of them.
  bridges: []
  # Memory that machines may have together, as a multiple of this host's less
  # vm.reserved_memory_bytes.
  # Accepts a number, at least 0.1 and at most 10.
  memory_overcommit: 1.0
  # Processors that running machines may have together, as a multiple of this host's.
  # Accepts a number, at least 0.1 and at most 1000.
  cpu_overcommit: 8.0
  # Memory kept for the host and the node, in bytes. Another 8 MiB for each GiB of guest memory
  # are kept for page tables.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  reserved_memory_bytes: 536870912
  # Free space of a pool that imports, clones and exports leave alone, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  reserved_disk_bytes: 1073741824
  # Socket of a launcher that a service manager runs. Unset: the node starts its own, which
  # outlives it.
  # Accepts text, or null.
  launcher: null
  # Socket of the service that creates tap devices for vm.bridges. Unset: the node creates them
  # itself, which takes root or CAP_NET_ADMIN.
  # Accepts text, or null.
  network_service: null
  # User that QEMU runs as where the node runs as root. Unset: novacron-vm if there is one, else
  # nobody, if that user can reach the data directory.
  # Accepts text, or null.
  user: null

# Tasks, and how machines are held to what their operators want.
orchestration:
  # Tasks that may run at once.
  # Accepts a whole number, at least 1 and at most 1000.
  parallel_tasks: 8
  # Machines that are started at once with the node.
  # Accepts a whole number, at least 1 and at most 1000.
  parallel_starts: 4
  # Seconds that machines are waited for by those to be started after them; then these are
  # started all the same.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  ready_timeout: 120.0
  # Seconds that a guest has to shut down when its host does; then it is powered off.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  shutdown_timeout: 120.0
  # Seconds without a successful migration after which the drain before a host shutdown stops
  # retrying.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  drain_retry_timeout: 180.0
  # Seconds until a machine that ended by itself is started again; doubled each time up to five
  # minutes.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  restart_delay: 1.0
  # What this host is to be known by, such as rack or disk, for whoever places machines.
  # Accepts a mapping of names, each to text.
  labels: {}
  # Share of a host's processors or memory up to which new machines fill it before the next one;
  # 0 spreads them evenly.
  # Accepts a number, at least 0 and at most 1.
  fill_to: 1.0
  # Whether a machine goes where others are expected to stay as long as it, so that hosts become
  # empty.
  # Accepts true or false.
  by_lifetimes: true
  # Seconds that this host must have been fuller than fill_to, with room elsewhere, until a
  # machine leaves it by itself: the one whose move gains most. 0: none does.
  # Accepts a number of seconds (or 90s, 5m), at least 0 and at most 86400.
  rebalance_after: 0.0
  # Seconds for which the trash keeps what a restore, a rollback, a fail-over or the removal of
  # a disk displaced. Only time in which the node runs counts.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  trash_retention: 604800.0
  # Ended tasks that are kept.
  # Accepts a whole number, at least 10 and at most 100000.
  keep_tasks: 500

# The REST interface.
api:
  # Address the REST interface binds.
  # Accepts text.
  listen_address: "127.0.0.1"
  # Port of the REST interface; 0 takes a free one.
  # Accepts a whole number, at least 0 and at most 65535.
  port: 7400
  # TLS with the node's certificate. auto: on unless the address is loopback.
  # Accepts one of auto, on, off.
  tls: auto
  # Addresses and CIDR ranges of reverse proxies. X-Forwarded-For, X-Forwarded-Proto and
  # X-Forwarded-Host count only from these, and client certificates never do. Reloadable with
  # SIGHUP.
  # Accepts a list in brackets, each text, at most 100 of them.
  trusted_proxies: []
  # Path below which a reverse proxy serves the node, such as /novacron. The node answers with
  # and without it, so the proxy may strip it or not. Reloadable with SIGHUP.
  # Accepts text.
  path_prefix: ""
  # Largest request body, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 1024.
  max_request_bytes: 1048576
  # Requests a second for each token or address. Reloadable with SIGHUP.
  # Accepts a number, greater than 0.
  rate_limit: 50.0
  # Requests at once above the rate. Reloadable with SIGHUP.
  # Accepts a whole number, at least 1.
  rate_burst: 200
  # Seconds a request may take.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  request_timeout: 30.0
  # Connections at once; three quarters of them may follow the events.
  # Accepts a whole number, at least 1.
  max_connections: 2000
  # Seconds that /readyz says 503 before a node that stops closes its listener: as long as a
  # load balancer needs to see it. It counts towards boot.stop.drain. Reloadable with SIGHUP.
  # Accepts a number of seconds (or 90s, 5m), at least 0 and at most 3600.
  shutdown_delay: 0.0

# Metrics, traces and alerts.
monitoring:
  # Address /metrics binds.
  # Accepts text.
  listen_address: "127.0.0.1"
  # Port of /metrics; 0 takes a free one.
  # Accepts a whole number, at least 0 and at most 65535.
  port: 7402
  # PEM file of authorities that are trusted for the receivers of traces and alerts, besides
  # those of the operating system.
  # Accepts text, or null.
  ca_certificate: null
  # HTTP proxy for traces, the webhook and Alertmanagers: its URL, or env for the one that curl
  # takes from https_proxy, http_proxy or all_proxy, which may hold a login. no_proxy applies to
  # both. Unset: none.
  # Accepts env, or an http:// or https:// URL without user and password.
  proxy: null

  # OpenTelemetry spans of boots, requests, tasks, transfers and migrations.
  tracing:
    # Collector that takes OTLP over HTTP, such as http://collector:4318. Unset: nothing is
    # traced.
    # Accepts an http:// or https:// URL without user and password.
    endpoint: null
    # Reference (file:, env:, credential:) to a bearer token, or to the value of an
    # Authorization header.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    endpoint_authorization: null
    # Share of the traces that begin at this node which are recorded.
    # Accepts a number, at least 0 and at most 1.
    sample_ratio: 1.0

  # Alerts that the node evaluates and sends by itself.
  alerts:
    # Whether the node evaluates alert rules.
    # Accepts true or false.
    enabled: true
    # Seconds between two evaluations.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    interval: 30.0
    # Files of more rules, in Prometheus's format. A rule replaces the shipped one of its name.
    # Reloadable with SIGHUP.
    # Accepts a list in brackets, each text.
    rule_files: []
    # Names of rules that are not evaluated. Reloadable with SIGHUP.
    # Accepts a list in brackets, each text.
    ignore: []
    # Least severity that is sent to the webhook and by mail.
    # Accepts one of info, warning, critical.
    min_severity: warning
    # Seconds after which the webhook and mail are reminded of what fires.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    repeat: 14400.0
    # URL that alerts are posted to, or a reference (file:, env:, credential:) to one that is
    # secret.
    # Accepts an http:// or https:// URL without user and password, or a reference to one.
    webhook: null
    # Reference (file:, env:, credential:) to a bearer token, or to the value of an
    # Authorization header.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    webhook_authorization: null
    # URLs of Alertmanagers; each gets all alerts.
    # Accepts a list in brackets, each text, at most 8 of them.
    alertmanagers: []
    # Reference (file:, env:, credential:) to a bearer token, or to the value of an
    # Authorization header.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    alertmanagers_authorization: null

    # Alerts by mail.
    mail:
      # host:port of the SMTP server.
      # Accepts text, or null.
      server: null
      # starttls is usual on port 587, implicit on 465.
      # Accepts one of starttls, implicit, off.
      tls: starttls
      # Addresses of the recipients.
      # Accepts a list in brackets, each text, at most 50 of them.
      to: []
      # Address that mail comes from. Unset: novacron@ and the node's name.
      # Accepts text, or null.
      sender: null
      # User to log in as. Unset: no login.
      # Accepts text, or null.
      user: null
      # Reference (file:, env:, credential:) to the user's password.
      # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
      password: null
