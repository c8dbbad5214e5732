"""The virtual hardware of a VM, one module for each type of device.

A new type subclasses :class:`device.Device`, and gets a line in :mod:`registry`.
"""
