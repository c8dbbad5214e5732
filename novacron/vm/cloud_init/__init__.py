"""The cloud-init seed disk, which configures a guest at first boot."""
