# Every configuration key of a NovaCron node, at its default. Generated: `novacron config default`.
# A node needs no file at all. Copy the keys you change, not the whole file: what a file sets
# wins over the profile of dwcp.mode.

# The node's identity, data directory and logging.
system:
  # Node UUID to adopt at the first boot. Later boots use the stored identity and reject a
  # different UUID.
  # Accepts a UUID in lower case, or null.
  node_id: null
  # The node's name, by which it can be addressed. Unset: the host name.
  # Accepts 1 to 63 letters, digits, dots, hyphens and underscores, or null.
  name: null
  # Directory for all of the node's data. Unset: /var/lib/novacron for root, otherwise
  # ${XDG_DATA_HOME:-~/.local/share}/novacron.
  # Accepts text, or null.
  data_dir: null
  # Minimum level that is logged. Reloadable with SIGHUP.
  # Accepts one of debug, info, warning, error.
  log_level: info
  # Log format on standard error: console (live view), plain lines or JSON lines. auto: console
  # on a terminal, otherwise plain.
  # Accepts one of auto, console, plain, json.
  log_format: auto
  # Also write JSON lines to log/novacron.log in the data directory.
  # Accepts true or false.
  log_file: true
  # Rotate the log file at this size, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 65536.
  log_file_bytes: 16777216
  # Number of rotated log files to keep.
  # Accepts a whole number, at least 1 and at most 100.
  log_file_count: 5

# How the node boots, is supervised and stops.
boot:
  # Start order of components. dataflow starts each as soon as its dependencies are ready.
  # Accepts one of dataflow, level, sequential.
  schedule: dataflow
  # Maximum components starting concurrently.
  # Accepts a whole number, at least 1 and at most 10000.
  max_concurrency: 64
  # Criticality by component name: critical, degraded or warning.
  # Accepts a mapping of names, each to one of critical, degraded, warning.
  criticality: {}
  # Timeout of one start attempt in seconds, by component name.
  # Accepts a mapping of names, each to a number of seconds (or 90s, 5m), greater than 0 and at
  # most 31622400.
  start_timeout: {}

  # How a component's start is retried after a transient failure.
  retry:
    # Total start attempts per component.
    # Accepts a whole number, at least 1 and at most 20.
    attempts: 4
    # Seconds before a component's start is first retried.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    delay: 1.0
    # Multiplier of each later retry delay.
    # Accepts a number, at least 1 and at most 10.
    factor: 2.0
    # Maximum delay between start retries, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    max_delay: 30.0
    # Random variation of retry delays, as a fraction.
    # Accepts a number, at least 0 and at most 1.
    jitter: 0.1
    # Seconds of healthy operation after which the back-off is reset.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    reset_after: 60.0

  # Deadlines of the boot phases, in seconds. Components still starting are then cancelled.
  deadlines:
    # Seconds allowed for the pre_init boot phase.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    pre_init: 10.0
    # Seconds allowed for the core boot phase.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    core: 20.0
    # Seconds allowed for the services boot phase.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    services: 20.0
    # Seconds allowed for the post_init boot phase.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    post_init: 10.0
    # Deadline of the whole boot, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    total: 30.0

  # Timeouts of the three shutdown steps.
  stop:
    # Seconds for work in flight to finish at shutdown.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    drain: 30.0
    # Seconds for components to shut down in order.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    cleanup: 10.0
    # Seconds for cancelled tasks to end before the process is forced to exit.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    force: 5.0

  # Continuous health checks.
  health:
    # Seconds between shallow health checks of every component. Reloadable with SIGHUP.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    interval: 10.0
    # Seconds between deep health checks of every component. Reloadable with SIGHUP.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    deep_interval: 30.0
    # Seconds to cache a health check. Reloadable with SIGHUP.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    cache: 5.0
    # Consecutive failed deep checks after which a component counts as failed. Reloadable with
    # SIGHUP.
    # Accepts a whole number, at least 1 and at most 100.
    failures: 3
  # Boot reports to keep for --analyze.
  # Accepts a whole number, at least 1 and at most 1000.
  keep_reports: 10

# The minimum resources that this host must have.
resources:
  # strict aborts the boot on a host below the minimum; warn and auto log a warning and
  # continue.
  # Accepts one of auto, strict, warn.
  enforce: auto
  # Minimum CPUs, after cgroup limits and affinity.
  # Accepts a whole number, at least 1.
  min_cpus: 4
  # Memory, after cgroup limits, in bytes. Up to 7 % less is accepted, to allow for what
  # firmware and kernel reserve.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  min_memory_bytes: 8589934592
  # Size of the data directory's file system, in bytes. Up to 7 % less is accepted, to allow for
  # file system overhead.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  min_disk_bytes: 107374182400
  # Free space in the data directory below which the node is degraded and a first boot aborts,
  # in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  min_free_disk_bytes: 67108864
  # Space that the node sets aside for its audit log, records and etcd, in bytes; at most an
  # eighth of the data directory's file system. With 0 there is no reserve, and VMs are paused
  # only at the last byte.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  disk_reserve_bytes: 268435456
  # Timeout of each host probe in seconds; its fact is then reported as unknown.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  probe_timeout: 2.0

# Keys, certificates, tokens, audit.
security:
  # Reference to the master key: file:PATH (file: alone is secrets/master.key in the data
  # directory, created at the first boot), env:NAME or credential:NAME (systemd), 32 bytes in
  # base64; or pkcs11:token=TOKEN;object=LABEL for a key that stays in an HSM (RFC 7512). To
  # change it, run `novacron keys rotate --master --to REFERENCE` first. Reloadable with SIGHUP.
  # Accepts a reference: file:PATH, env:NAME, credential:NAME (systemd) or
  # pkcs11:token=…;object=….
  master_key: "file:"
  # Days after which the data key is rotated. Old keys still decrypt old data.
  # Accepts a whole number of days, at least 1 and at most 3650.
  key_rotation_days: 90
  # Days a node certificate is valid.
  # Accepts a whole number of days, at least 1 and at most 825.
  certificate_days: 90
  # Days before its expiry that a certificate is renewed.
  # Accepts a whole number of days, at least 1 and at most 800.
  renew_before_days: 30
  # Days for which the node's own CA certificate is valid.
  # Accepts a whole number of days, at least 30 and at most 36500.
  ca_days: 3650
  # PEM file of an external CA to trust instead of the node's own. Requires certificate and
  # private_key.
  # Accepts text, or null.
  ca_certificate: null
  # PEM file of this node's certificate, from the external CA.
  # Accepts text, or null.
  certificate: null
  # Reference (file:, env:, credential:) to the certificate's private key.
  # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
  private_key: null
  # Seconds that the clock may lag the latest time this node has seen before the boot reports
  # that it was set back.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  clock_tolerance: 300.0
  # Size at which the audit log is rotated, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 65536.
  audit_max_bytes: 67108864
  # What to do if the audit log cannot be written: stop refuses calls that make changes;
  # continue allows them and reports the failure.
  # Accepts one of stop, continue.
  audit_on_failure: stop
  # Path of the PKCS #11 library of the HSM that holds a pkcs11: master key. Reloadable with
  # SIGHUP.
  # Accepts text that matches ^/, or null.
  pkcs11_module: null
  # Reference (file:, env:, credential:) to the user PIN of the PKCS #11 token. Reloadable with
  # SIGHUP.
  # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
  pkcs11_pin: null
  # Timeout of one HSM request in seconds, including start-up and login. The HSM is used only at
  # boot and when the master key changes. Reloadable with SIGHUP.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  pkcs11_timeout: 10.0
  # Whether a crash of the node may write a core dump, which would contain all keys in use.
  # Accepts true or false.
  core_dumps: false
  # Seconds for which a node caches a cluster token. It bounds the delay of a revocation, and
  # how long known tokens work while the database is unavailable.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  cluster_token_seconds: 15.0
  # Seconds after which a person's login expires. The voter that opens the login applies its own
  # value.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  login_seconds: 43200.0
  # Seconds between audit log anchors in the shared database (database.engine: postgresql). Root
  # on this host can rewrite records since the last anchor undetected, but none before it.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  audit_anchor_seconds: 300.0
  # Maximum number of audit log files to keep, including the current one; 0 keeps all. Removals
  # are recorded in the log, which stays verifiable.
  # Accepts a whole number, at least 0 and at most 100000.
  audit_keep_files: 0
  # Days after its last record that an audit log file is removed; 0 for never.
  # Accepts a whole number of days, at least 0 and at most 36500.
  audit_keep_days: 0

# Where the node stores its durable state.
database:
  # sqlite: a local file. postgresql: a server shared by the cluster's nodes.
  # Accepts one of sqlite, postgresql.
  engine: sqlite
  # SQLite file. Unset: database/novacron.db in the data directory.
  # Accepts text, or null.
  path: null
  # Maximum SQLite read connections.
  # Accepts a whole number, at least 1 and at most 64.
  readers: 4
  # Seconds to wait for a locked SQLite file.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  busy_timeout: 5.0
  # Timeout of a call in seconds, including the wait for a connection; a statement that runs
  # longer is interrupted.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  query_timeout: 30.0
  # Integrity check of the SQLite file at boot.
  # Accepts one of quick, full, off.
  integrity_check: quick
  # Backups to keep from schema migrations.
  # Accepts a whole number, at least 0 and at most 100.
  backups: 3

  # The PostgreSQL database shared by the cluster's nodes.
  postgresql:
    # host:port of each server, or the absolute directory of a Unix socket. The writable server
    # is used; if several are writable, the most recently promoted one.
    # Accepts a list in brackets, each text, at most 16 of them.
    hosts: ["127.0.0.1:5432"]
    # Name of the PostgreSQL database.
    # Accepts text.
    name: novacron
    # PostgreSQL login role.
    # Accepts text.
    user: novacron
    # Reference (file:, env:, credential:) to the role's password, read for each new connection.
    # Unset: no password is sent; use a client certificate, or peer authentication on a Unix
    # socket.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    password: null
    # verify-full: verify the server's certificate and host name. verify-ca: verify only the
    # issuing CA. off: unencrypted, and only to this host unless plaintext is on. Unix sockets
    # never use TLS.
    # Accepts one of verify-full, verify-ca, off.
    tls: verify-full
    # Allow tls off for remote servers. All traffic can then be read and modified in transit.
    # Accepts true or false.
    plaintext: false
    # PEM file of the CA that issues the server's certificate. Unset: the system's trust store.
    # Accepts text, or null.
    ca_certificate: null
    # PEM file of this node's client certificate; saves a round trip compared with a password.
    # Accepts text, or null.
    certificate: null
    # Reference (file:, env:, credential:) to the PostgreSQL client certificate's private key.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    private_key: null
    # Idle PostgreSQL connections to keep.
    # Accepts a whole number, at least 0 and at most 1000.
    pool_min: 2
    # Maximum connections from this node; the server limits the total.
    # Accepts a whole number, at least 2 and at most 1000.
    pool_max: 8
    # Timeout in seconds for connecting to one server, including TLS and login.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    connect_timeout: 5.0
    # Seconds to keep retrying operations that are safe to repeat, after a transaction conflict
    # or lost connection. 0: never retry.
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
  # Default lifetime of a cache entry, in seconds.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  ttl: 300.0
  # Where values are cached. memory: in this process only. redis: in a shared Redis server,
  # behind an in-process cache.
  # Accepts one of memory, redis.
  engine: memory

  # The Redis server shared by the cluster's nodes; used if cache.engine is redis.
  redis:
    # host:port of the Redis server. The host must match the server's certificate.
    # Accepts host:port, or [address]:port for IPv6.
    address: "127.0.0.1:6379"
    # Redis ACL user to log in as. Unset: the default user.
    # Accepts text, or null.
    user: null
    # Reference (file:, env:, credential:) to the Redis user's password.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    password: null
    # Redis logical database number.
    # Accepts a whole number, at least 0 and at most 1000000.
    database: 0
    # verify-full: TLS, verifying the server's certificate and name. off: unencrypted, including
    # the password.
    # Accepts one of verify-full, off.
    tls: verify-full
    # PEM file of the CAs that may issue the server's certificate. Unset: the system's trust
    # store.
    # Accepts text, or null.
    ca_certificate: null
    # PEM file of a Redis client certificate. Requires private_key.
    # Accepts text, or null.
    certificate: null
    # Reference (file:, env:, credential:) to the client certificate's private key.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    private_key: null
    # Prefix of this cluster's keys and channels. Unset: novacron: followed by 16 digits of the
    # hash of the cluster's first CA.
    # Accepts visible ASCII characters, at most 128.
    prefix: null
    # Maximum age in seconds of a served value, counted from when its computation began. It
    # bounds staleness after an update, even if servers, connections or messages fail. Must be
    # the same on all nodes.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    max_staleness: 2.0
    # Seconds until a Redis call counts as a miss.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    timeout: 0.5
    # Redis connection timeout, in seconds.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    connect_timeout: 1.0

# The peer listener and sessions to other nodes.
network:
  # Address the peer listener binds.
  # Accepts text.
  listen_address: "127.0.0.1"
  # Port of the peer listener; 0 picks a free port.
  # Accepts a whole number, at least 0 and at most 65535.
  port: 7401
  # host:port at which peers reach this node. Unset: the bound address.
  # Accepts text, or null.
  advertise_address: null
  # IP address of this host on a second network, on which peers reach the same ports. Nodes that
  # both have one stay connected when either network fails. Unset: one network. Reloadable with
  # SIGHUP.
  # Accepts text, or null.
  second_address: null
  # host:port of peers to stay connected to.
  # Accepts a list in brackets, each text, at most 1024 of them.
  seeds: []
  # Maximum concurrent peer sessions; further connections wait in the kernel's backlog.
  # Accepts a whole number, at least 1 and at most 1000000.
  max_connections: 10000
  # Maximum concurrent peer sessions from one address.
  # Accepts a whole number, at least 1 and at most 100000.
  max_connections_per_peer: 16
  # Seconds for the TLS and protocol handshake with a peer.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  handshake_timeout: 10.0
  # Seconds without a frame after which a peer session is closed.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  idle_timeout: 60.0
  # Seconds between pings to each peer for which the voters do not vouch.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  ping_interval: 5.0
  # Seconds to connect to a seed peer.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  connect_timeout: 10.0
  # Largest peer control frame, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 1024 and at most 67108864.
  max_frame_bytes: 1048576

# The distributed WAN communication protocol.
dwcp:
  # Network mode. auto detects it and uses the defaults; any other value forces that mode and
  # applies its profile over the defaults.
  # Accepts one of auto, datacenter, internet, hybrid.
  mode: auto

  # The multi-stream transport for file transfers and VM migrations between nodes.
  amst:
    # Address that the data listener binds to. Unset: network.listen_address.
    # Accepts text, or null.
    listen_address: null
    # TCP port for incoming data streams; 0 picks a free port.
    # Accepts a whole number, at least 0 and at most 65535.
    port: 7403
    # auto: version 3 (multiple streams, C engine), falling back to version 1 (one TLS stream)
    # if a node does not support it. v3: never fall back. v1: version 1 only.
    # Accepts one of auto, v3, v1.
    protocol: auto
    # off sends files unencrypted, but still checksummed; VM data stays encrypted. Requires
    # dwcp.mode datacenter and the same setting on the peer.
    # Accepts one of on, off.
    encryption: "on"
    # Data transport. auto: RDMA if it works on both nodes, otherwise TCP.
    # Accepts one of auto, off.
    rdma: auto
    # RDMA device to use, such as mlx5_0. Unset: the one that has the address of the TCP link,
    # or else the first.
    # Accepts text, or null.
    rdma_device: null
    # Absolute directories that peers and operators may transfer files from and to; relative
    # paths resolve against the first. Empty: transfers in the data directory.
    # Accepts a list in brackets, each text, at most 64 of them.
    directories: []
    # Minimum data connections to a peer.
    # Accepts a whole number, at least 1 and at most 256.
    streams_min: 1
    # Maximum data connections to a peer.
    # Accepts a whole number, at least 1 and at most 256.
    streams_max: 256
    # Initial streams per link. 0: 1 on the same host, 4 in a datacenter, otherwise 8.
    # Accepts a whole number, at least 0 and at most 256.
    streams_start: 0
    # Chunk size in bytes: the unit of checksumming, stream assignment and resuming.
    # Accepts a whole number of bytes (or 64MiB), at least 65536 and at most 4194304, a multiple
    # of 4096.
    chunk_bytes: 1048576
    # Receive buffer per link, in bytes. Limits the link's rate to this much per round trip.
    # Accepts a whole number of bytes (or 64MiB), at least 4194304 and at most 4294967296.
    window_bytes: 67108864
    # Data transfer threads. 0: one per CPU, at most 8.
    # Accepts a whole number, at least 0 and at most 16.
    threads: 0
    # Threads and connections that carry one migrating VM's memory; the lower number of the two
    # nodes applies. 0: one per two CPUs, at least 2 and at most 8.
    # Accepts a whole number, at least 0 and at most 16.
    migration_lanes: 0
    # Total send rate limit of all transfers on this node, in bytes per second. 0: no limit.
    # Reloadable with SIGHUP.
    # Accepts a whole number of bytes per second (or 10M, 800Mbit), at least 0.
    limit_bps: 0
    # Seconds without any stream to a peer before its link fails.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    link_timeout: 30.0
    # Seconds to keep retrying an interrupted transfer before it fails.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    retry_for: 3600.0
    # Seconds to keep the partial files of ended transfers.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    keep_partial: 604800.0
    # Maximum concurrent data transfers; more are queued.
    # Accepts a whole number, at least 1 and at most 4096.
    max_transfers: 64
    # Maximum peers with an open data link.
    # Accepts a whole number, at least 1 and at most 4096.
    max_links: 64
    # TCP congestion control for data streams. auto: cubic on the same host and in the
    # datacenter (or dctcp, with dwcp.acp.dctcp), otherwise bbr; falls back to cubic if this
    # process may not use the algorithm.
    # Accepts auto, or an algorithm that the kernel offers, such as bbr.
    congestion: auto

  # The encoding of transferred data: compression, delta encoding and deduplication.
  hde:
    # auto: for each chunk, the codec that transfers it fastest, or none. off: no compression,
    # so transfer size reveals nothing about the content. lz4, zstd: always that codec, if it
    # shrinks the chunk.
    # Accepts one of auto, off, lz4, zstd.
    codec: auto
    # zstd level, if dwcp.hde.codec is zstd.
    # Accepts a whole number, at least -7 and at most 19.
    level: 3
    # Highest zstd level for codec auto.
    # Accepts a whole number, at least -7 and at most 19.
    level_max: 9
    # CPU cores that encoding may use on this node; beyond that, chunks are sent uncompressed.
    # 0: the same as dwcp.amst.threads.
    # Accepts a number, at least 0.0 and at most 64.0.
    cpu: 0.0
    # Whether a receiver deduplicates incoming files against its other files. auto: for peers on
    # other hosts, and before overwriting files. always: for all peers. never: disabled, and
    # received files are not indexed.
    # Accepts one of auto, always, never.
    dedup: auto
    # Minimum file size for indexing and deduplication, in bytes.
    # Accepts a whole number of bytes (or 64MiB), at least 262144.
    dedup_min_bytes: 4194304
    # Disk space for the index of received blocks, in bytes; the least recently used files are
    # evicted. 1 MiB indexes about 1 GiB of files.
    # Accepts a whole number of bytes (or 64MiB), at least 1048576.
    index_max_bytes: 268435456
    # Default tenant for transfers and for files not marked with another. One tenant's data is
    # never reused for another.
    # Accepts letters, digits, dots, dashes and underscores.
    tenant: default
    # Compression dictionary for messages, created by novacron hde train; used with peers that
    # have the same one. Unset: the bundled dictionary.
    # Accepts text, or null.
    dictionary: null
    # Save up to 1024 transfer messages, including file names, under dwcp/messages in the data
    # directory, for novacron hde train --from-traffic. Delete them afterwards.
    # Accepts true or false.
    keep_messages: false

  # Adaptive congestion prevention: classifies each path and paces traffic to avoid queueing.
  acp:
    # auto: use DCTCP within the datacenter if both nodes negotiate ECN. Enable it only if the
    # switches mark ECN, which nodes cannot detect.
    # Accepts one of auto, off.
    dctcp: "off"
    # on: pace each link to avoid queueing on its path. off: rely on TCP congestion control.
    # Accepts one of on, off.
    queue: "on"
    # How a link competes with flows that keep the queue full. transfer: as one flow, regardless
    # of its streams. flow: as one flow per stream. greedy: never backs off on delay.
    # Accepts one of transfer, flow, greedy.
    fairness: transfer

    # Bandwidth weights of the traffic classes on a link. Control traffic always goes first.
    weights:
      # Bandwidth weight of state sync and urgent transfers.
      # Accepts a whole number, at least 1 and at most 1000.
      state: 16
      # Bandwidth weight of migrations and normal transfers.
      # Accepts a whole number, at least 1 and at most 1000.
      migration: 4
      # Bandwidth weight of background transfers.
      # Accepts a whole number, at least 1 and at most 1000.
      bulk: 1

  # Adaptive state synchronisation: where the cluster state is stored.
  ass:
    # auto: raft while a leader is reachable, otherwise gossip. gossip, for a remote node: it
    # never becomes a voter, and VMs reach or leave it only by migration.
    # Accepts one of auto, gossip.
    mode: auto
    # Maximum number of voters, which store the cluster state in their own etcd; half of them,
    # rounded down, may fail. 1: the state stays on its current node.
    # Accepts 1, 3 or 5.
    voters: 3
    # TCP port of this node's etcd for other voters; 0 picks a free port.
    # Accepts a whole number, at least 0 and at most 65535.
    port: 7404
    # Whether this node bootstraps the cluster state. Not needed on the node that holds the
    # cluster CA; with external certificates, set it on one node.
    # Accepts true or false.
    founder: false
    # http(s)://host:port of an external etcd that stores the cluster state; must be the same on
    # all nodes, from their first boot: existing state is not moved. Its gRPC gateway must be
    # on, and its compaction, quota and backups are up to you. With its authentication on, the
    # user needs full rights below /nc/, and a client certificate must have no common name.
    # Empty: the nodes run their own.
    # Accepts a list in brackets, each text, at most 16 of them.
    endpoints: []
    # PEM file of the CAs that may issue the certificates of dwcp.ass.endpoints. Unset: the
    # system's trust store.
    # Accepts text, or null.
    ca_certificate: null
    # PEM file of a client certificate for dwcp.ass.endpoints.
    # Accepts text, or null.
    certificate: null
    # PEM file of the unencrypted private key of dwcp.ass.certificate.
    # Accepts text, or null.
    private_key: null
    # etcd user to log in as. Unset: none.
    # Accepts text, or null.
    user: null
    # Reference (file:, env:, credential:) to the password of dwcp.ass.user.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    password: null

  # Measurement of the paths to peers, and detection of the network mode.
  detection:
    # Seconds between measurements of each network path.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    interval: 1.0
    # Number of recent round trips used to rate a path.
    # Accepts a whole number, at least 5 and at most 100.
    samples: 10
    # Margin by which another mode must outscore the current one to replace it; scores range
    # from 0 to 1.
    # Accepts a number, at least 0 and at most 0.5.
    hysteresis: 0.1
    # Minimum seconds between network mode changes.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    cool_down: 30.0

# VMs on this host.
vm:
  # auto: KVM if a short probe shows that it is fast, otherwise emulation (tcg). `novacron
  # status` shows which and why.
  # Accepts one of auto, kvm, tcg.
  accelerator: auto
  # Path of the QEMU binary. Unset: qemu-system-x86_64 from PATH.
  # Accepts text, or null.
  qemu: null
  # Storage pools for images and disks, as name to absolute directory, in addition to the pool
  # local in the data directory.
  # Accepts a mapping of names, each to text.
  pools: {}
  # The pools in vm.pools that every node mounts.
  # Accepts a list in brackets, each text, at most 64 of them.
  shared_pools: []
  # YAML file that adds to or overrides the entries of `novacron image catalog`. Read at each
  # use.
  # Accepts text, or null.
  image_catalog: null
  # Host bridges that VMs may be attached to with --bridge. If any are listed, lan networks may
  # use only these.
  # Accepts a list in brackets, each text, at most 64 of them.
  bridges: []
  # PCI devices that VMs may use with --pci, as name to the addresses of interchangeable
  # devices: 0000:01:00.0, or 0000:01:00 for all functions of a card.
  # Accepts a mapping of names, each to a list in brackets, each text.
  pci_devices: {}
  # Total memory of VMs, as a multiple of the host's memory minus vm.reserved_memory_bytes.
  # Accepts a number, at least 0.1 and at most 10.
  memory_overcommit: 1.0
  # Total vCPUs of running VMs, as a multiple of the host's CPUs.
  # Accepts a number, at least 0.1 and at most 1000.
  cpu_overcommit: 8.0
  # Memory reserved for the host, the node and QEMU, in bytes. Unset: 1 GiB, a 64th of the
  # host's memory and 128 MiB for each running VM, or less on a small host; a start, a fail-over
  # or a drain may use all but 512 MiB of that. Another 8 MiB per GiB of guest memory is
  # reserved for page tables.
  # Accepts a whole number of bytes (or 64MiB), at least 0, or null.
  reserved_memory_bytes: null
  # Free space in a pool that imports, clones and exports must not use, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  reserved_disk_bytes: 1073741824
  # The directory pool in which a backup or a replica saves what a guest overwrites meanwhile,
  # if a snapshot of the VM would take a whole disk. Each uses at most half of its free space.
  # Accepts text.
  scratch_pool: local
  # The most that such a backup or replica saves of each disk, in bytes. If the guest overwrites
  # more, the reading fails and the guest runs on.
  # Accepts a whole number of bytes (or 64MiB), at least 0.
  scratch_bytes: 34359738368
  # The most that this node writes to an LVM pool to wipe deleted volumes, in bytes per second.
  # It reads 4 times and unmaps 128 times as fast. 0: no limit.
  # Accepts a whole number of bytes per second (or 10M, 800Mbit), at least 0.
  wipe_bytes_per_second: 134217728
  # Socket of a VM launcher run by a service manager. Unset: the node starts its own launcher,
  # which outlives the node.
  # Accepts text, or null.
  launcher: null
  # The watchdog device, such as /dev/watchdog, that resets this host with all its VMs if a
  # fail-over VM's lease has lapsed while a write to a shared directory hangs. Unset: the host
  # is never reset.
  # Accepts text, or null.
  watchdog: null
  # Socket of the service that runs guest networks and creates tap devices. Unset: a node that
  # runs as root starts its own for guest networks, and creates the tap devices for vm.bridges
  # itself.
  # Accepts text, or null.
  network_service: null
  # Socket of the service that runs LVM for pools on block devices. Unset: a node that runs as
  # root starts its own.
  # Accepts text, or null.
  lvm_service: null
  # User that QEMU runs as when the node runs as root. Unset: novacron-vm if it exists,
  # otherwise the user `nobody`, provided that user can access the data directory.
  # Accepts text, or null.
  user: null

# Tasks, VM placement, and reconciliation of VMs with their desired state.
orchestration:
  # Maximum concurrent VM tasks.
  # Accepts a whole number, at least 1 and at most 1000.
  parallel_tasks: 8
  # Maximum VMs started concurrently when the node starts.
  # Accepts a whole number, at least 1 and at most 1000.
  parallel_starts: 4
  # Maximum VMs that a drain migrates at once. It migrates fewer while a link is full, and no
  # more than either host has CPUs.
  # Accepts a whole number, at least 1 and at most 64.
  parallel_migrations: 4
  # Seconds that a VM waits for the VMs it starts after; it is then started anyway.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  ready_timeout: 120.0
  # Seconds that a guest has to shut down during a host shutdown before it is powered off.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  shutdown_timeout: 120.0
  # Seconds without a successful migration after which the drain before a host shutdown stops
  # retrying.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  drain_retry_timeout: 180.0
  # Seconds before a VM that exited unexpectedly is restarted; doubles each time, up to five
  # minutes.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  restart_delay: 1.0
  # Labels of this host for VM placement, such as rack or disk.
  # Accepts a mapping of names, each to text.
  labels: {}
  # Fraction of a host's CPUs or memory that new VMs fill before the next host is used; 0
  # spreads them evenly.
  # Accepts a number, at least 0 and at most 1.
  fill_to: 1.0
  # Whether to place VMs with similar expected lifetimes together, so that hosts become empty.
  # Accepts true or false.
  by_lifetimes: true
  # Seconds that this host must exceed fill_to, with capacity available elsewhere, before the VM
  # whose migration helps most is migrated automatically. It rests while the cluster's automatic
  # balancing is on. 0: disabled.
  # Accepts a number of seconds (or 90s, 5m), at least 0 and at most 86400.
  rebalance_after: 0.0
  # CPUs of this host that its VMs may keep busy, for placement and balancing by load; the load
  # of other programs then does not count. 0: the CPUs that the host or its container has.
  # Accepts a number, at least 0 and at most 100000.
  cpu_capacity: 0.0
  # Seconds that the trash keeps data replaced by a restore, rollback, fail-over or disk
  # removal. Only the node's uptime counts.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  trash_retention: 604800.0
  # Finished VM task records to keep.
  # Accepts a whole number, at least 10 and at most 100000.
  keep_tasks: 500

# The listener for paired sites, which is open only in a cluster that a partner dials.
sites:
  # Address the site listener binds. Unset: network.listen_address.
  # Accepts text, or null.
  listen_address: null
  # Port of the site listener; 0 picks a free port.
  # Accepts a whole number, at least 0 and at most 65535.
  port: 7405

# The REST interface.
api:
  # Address the REST interface binds.
  # Accepts text.
  listen_address: "127.0.0.1"
  # Port of the REST interface; 0 picks a free port.
  # Accepts a whole number, at least 0 and at most 65535.
  port: 7400
  # TLS with the node's certificate. auto: on unless the address is loopback.
  # Accepts one of auto, on, off.
  tls: auto
  # File of your own certificate and its intermediates, such as certbot's fullchain.pem: PEM,
  # DER, PKCS #7 (.p7b), or PKCS #12 (.pfx) without a password. The page and the API serve it
  # under its DNS names, and load a renewal within a minute. Unset: only the node's certificate
  # from the cluster's CA. Reloadable with SIGHUP.
  # Accepts text, or null.
  certificate: null
  # PEM or DER file of the unencrypted private key of api.certificate, such as certbot's
  # privkey.pem. Unset: the key is in the certificate's file. Reloadable with SIGHUP.
  # Accepts text, or null.
  certificate_key: null
  # Addresses and CIDR ranges of reverse proxies. X-Forwarded-For, X-Forwarded-Proto and
  # X-Forwarded-Host are trusted only from these; their client certificates are never accepted.
  # Reloadable with SIGHUP.
  # Accepts a list in brackets, each text, at most 100 of them.
  trusted_proxies: []
  # Path prefix under which a reverse proxy serves the node, such as /novacron. The node accepts
  # requests with and without it, so the proxy need not strip it. Reloadable with SIGHUP.
  # Accepts text.
  path_prefix: ""
  # Largest API request body, in bytes.
  # Accepts a whole number of bytes (or 64MiB), at least 1024.
  max_request_bytes: 1048576
  # API requests per second for each token or address. Reloadable with SIGHUP.
  # Accepts a number, greater than 0.
  rate_limit: 50.0
  # API requests allowed in a burst above the rate limit. Reloadable with SIGHUP.
  # Accepts a whole number, at least 1.
  rate_burst: 200
  # Seconds an API request may take.
  # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
  request_timeout: 30.0
  # Maximum API connections; three quarters may be event streams.
  # Accepts a whole number, at least 1.
  max_connections: 2000
  # Seconds for which /readyz returns 503 before a stopping node closes its listener, so that
  # load balancers can notice. Counts towards boot.stop.drain. Reloadable with SIGHUP.
  # Accepts a number of seconds (or 90s, 5m), at least 0 and at most 3600.
  shutdown_delay: 0.0

# Metrics, traces and alerts.
monitoring:
  # Address /metrics binds.
  # Accepts text.
  listen_address: "127.0.0.1"
  # Port of /metrics; 0 picks a free port.
  # Accepts a whole number, at least 0 and at most 65535.
  port: 7402
  # PEM file of CAs to trust for trace and alert receivers, in addition to the system's trust
  # store.
  # Accepts text, or null.
  ca_certificate: null
  # HTTP proxy for traces, the webhook and Alertmanagers: a URL, or env to use https_proxy,
  # http_proxy or all_proxy as curl does, which may include credentials. no_proxy applies in
  # both cases. Unset: no proxy.
  # Accepts env, or an http:// or https:// URL without user and password.
  proxy: null

  # OpenTelemetry spans of boots, requests, tasks, transfers and migrations.
  tracing:
    # OTLP/HTTP collector, such as http://collector:4318. Unset: tracing is disabled.
    # Accepts an http:// or https:// URL without user and password.
    endpoint: null
    # Reference (file:, env:, credential:) to a bearer token, or to the value of an
    # Authorization header.
    # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
    endpoint_authorization: null
    # Fraction of the OpenTelemetry traces started at this node that are recorded.
    # Accepts a number, at least 0 and at most 1.
    sample_ratio: 1.0

  # Alerts that the node evaluates and sends by itself.
  alerts:
    # Whether the node evaluates alert rules.
    # Accepts true or false.
    enabled: true
    # Seconds between alert rule runs.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    interval: 30.0
    # Additional rule files in Prometheus format. A rule overrides the built-in rule of the same
    # name. Reloadable with SIGHUP.
    # Accepts a list in brackets, each text.
    rule_files: []
    # Names of alert rules to disable. Reloadable with SIGHUP.
    # Accepts a list in brackets, each text.
    ignore: []
    # Minimum severity sent to the webhook and by email.
    # Accepts one of info, warning, critical.
    min_severity: warning
    # Seconds after which firing alerts are resent to the webhook and by email.
    # Accepts a number of seconds (or 90s, 5m), greater than 0 and at most 31622400.
    repeat: 14400.0
    # URL that alerts are posted to, or a reference (file:, env:, credential:) if the URL is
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

    # Alert delivery by email.
    mail:
      # host:port of the SMTP server.
      # Accepts text, or null.
      server: null
      # SMTP encryption: starttls is usual on port 587, implicit on 465.
      # Accepts one of starttls, implicit, off.
      tls: starttls
      # Recipients of alert emails.
      # Accepts a list in brackets, each text, at most 50 of them.
      to: []
      # Sender address. Unset: novacron@ followed by the node's name.
      # Accepts text, or null.
      sender: null
      # SMTP user to log in as. Unset: no login.
      # Accepts text, or null.
      user: null
      # Reference (file:, env:, credential:) to the SMTP user's password.
      # Accepts a reference: file:PATH, env:NAME or credential:NAME (systemd).
      password: null
