# A node in a datacenter: peers less than a millisecond away, 10 Gbit/s or more.
# Start it with: python -m novacron.boot --config configs/datacenter.yaml
# The mode's profile sets the network timeouts: `novacron config show --changed` lists them.

dwcp:
  mode: datacenter
  amst:
    # Payload is encrypted here too: it costs a fraction of a core at 10 Gbit/s. On a private network
    # you can turn it off on every node; frames keep their checksums.
    # encryption: "off"
    # Larger chunks: with almost no loss, resends are rare and per-chunk overhead dominates.
    chunk_bytes: 4194304  # 4 MiB
    # Enough to saturate one path, without adding needless connections.
    streams_max: 32
    # Directories that transfers may read and write without the admin role.
    # directories: [/var/lib/novacron/transfers, /srv/images]

# Servers shared by the cluster. Their names must match their certificates. Without this section a
# node uses SQLite; `novacron database copy` moves the data later.
database:
  engine: postgresql
  postgresql:
    # List the primary and its standbys; the node uses the writable one.
    hosts: ["127.0.0.1:5432"]
    name: novacron
    user: novacron
    # Certificate authentication takes two round trips fewer than a password.
    # ca_certificate: /etc/novacron/postgresql-ca.pem
    # certificate: /etc/novacron/postgresql.pem
    # private_key: file:/etc/novacron/postgresql.key
    # password: file:/etc/novacron/postgresql.password

cache:
  engine: redis
  redis:
    address: 127.0.0.1:6379
    # user: novacron
    # password: file:/etc/novacron/redis.password
    # ca_certificate: /etc/novacron/redis-ca.pem

network:
  # Listen on all interfaces, so that peers reach this node. Mutual TLS keeps others out.
  listen_address: 0.0.0.0
  # host:port of nodes that are always up.
  seeds: []

resources:
  # In a datacenter, treat a host below the minimum as an error.
  enforce: strict
  min_cpus: 8
  min_memory_bytes: 17179869184  # 16 GiB
