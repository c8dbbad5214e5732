"""Operations on a running VM: migration, saved memory, disk mirroring, overlays, hot-plug."""
