# NovaCron's configuration. `novacron config show` lists every key, `novacron config check` checks this file.
system:
  data_dir: /var/lib/novacron
