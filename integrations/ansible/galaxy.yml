---
namespace: novacron
name: cluster
version: 0.3.0
readme: README.md
authors: [The NovaCron authors]
description: Declare the VMs of a NovaCron cluster, list them as an inventory, and run tasks in them
license: [Apache-2.0]
tags: [cloud, infrastructure, virtualization]
dependencies: {}
build_ignore: ["*.tar.gz", .ansible-lint]
