"""Pools on LVM volume groups. :mod:`novacron.vm.storage.lvm` is their driver."""
