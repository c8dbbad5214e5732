"""Live migration, compared with plain QEMU."""
