# A node with local and remote peers: a LAN within each site, the internet between sites.
# Start it with: python -m novacron.boot --config configs/hybrid.yaml
# The mode's profile sets the network timeouts: `novacron config show --changed` lists them.

dwcp:
  mode: hybrid
  amst:
    # A compromise between local peers (larger) and remote ones (smaller). The stream count adapts.
    chunk_bytes: 1048576  # 1 MiB
    streams_max: 64

network:
  listen_address: 0.0.0.0
  seeds: []
  max_connections_per_peer: 8
