# A node whose peers are reached over the internet: round trips above 50 ms, loss, changing bandwidth.
# Start it with: python -m novacron.boot --config configs/internet.yaml
# The mode's profile sets the network timeouts: `novacron config show --changed` lists them.

dwcp:
  mode: internet
  amst:
    # Peers open data streams to this port as well: let it through the firewall like 7401.
    port: 7403
    # Smaller chunks: packet loss delays less data, and resuming after a disconnect resends less.
    chunk_bytes: 262144  # 256 KiB
    # Each stream takes a fair share of a shared link, so 256 would starve other traffic.
    streams_max: 64
    # Bytes per second, to leave bandwidth for other traffic; SIGHUP applies a new value.
    # limit_bps: 12500000  # 100 Mbit/s

network:
  listen_address: 0.0.0.0
  # Behind NAT: the address at which other nodes reach this node.
  # advertise_address: node.example.net:7401
  seeds: []
  # Scanners find an open port within minutes, so allow fewer sessions per address.
  max_connections_per_peer: 4

resources:
  enforce: warn
