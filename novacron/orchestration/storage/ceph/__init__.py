"""Ceph pools of the cluster. :mod:`novacron.vm.storage.rbd` is their driver."""
