"""A VM's virtual hardware. Each type subclasses :class:`device.Device`, listed in :mod:`registry`."""
