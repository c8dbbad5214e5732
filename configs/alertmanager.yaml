# Makes an Alertmanager send one notification for one fault, as the nodes do for webhooks and mail.
# Merge `route` and `inhibit_rules` into yours; check with `amtool check-config alertmanager.yaml`.
route:
  receiver: operators
  group_by: [alertname, instance]
  routes:
    # Each survivor reports a lost host, and the alerts of its VMs name it too.
    - matchers: ['job="novacron"', 'peer!=""']
      group_by: [peer]
      # A fail-over is reported at once, and the lost host a minute later.
      group_wait: 2m
    # Both ends report each path that is down.
    - matchers: ['alertname="NovaCronNetworkDown"']
      group_by: [alertname, network]
      group_wait: 1m

inhibit_rules:
  # Alerts of release 0.2.0 lack the label peer, and two missing labels count as equal.
  - source_matchers: ['alertname="NovaCronNodeLost"', 'peer!=""']
    target_matchers: ['alertname=~"NovaCron(NodeUnknown|VmTakenOver|ReplicaBehind)"']
    equal: [peer]
  - source_matchers: ['alertname="NovaCronNodeUnknown"', 'peer!=""']
    target_matchers: ['alertname=~"NovaCron(VmTakenOver|ReplicaBehind)"']
    equal: [peer]
  - source_matchers: ['alertname="NovaCronNodeIsolated"']
    target_matchers: ['alertname=~"NovaCron(NodeUnknown|VoterDown|VmExposed|ReplicaBehind|GatewayMissing)"']
    equal: [instance]

receivers:
  - name: operators  # Add your email_configs or webhook_configs.
