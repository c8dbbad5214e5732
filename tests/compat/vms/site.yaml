networks:
  backend: {subnets: [10.20.0.0/24, "fd00:20::/64"], outside_addresses: [192.0.2.80]}
  lan: {bridge: br0, subnets: [192.0.2.0/24]}
x-small: &small {image: guest, memory: 64M}
vms:
  shop:
    <<: *small
    node: node-a
    tags: [prod, eu]
    description: Orders
    publish: ["192.0.2.80:8443:443"]
    nics:
      - {network: backend, ips: [10.20.0.6]}
      - {network: lan, ips: [192.0.2.60]}
  vault:
    <<: *small
    node: node-c
    tags: [prod]
    tpm: true
    disks:
      data: {size: 2M}
    nics:
      - {network: backend, ips: [10.20.0.5, "fd00:20::5"]}
    firewall:
      rules: ["allow tcp:5432 from shop", "allow icmp from network:backend"]
