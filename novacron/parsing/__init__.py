"""Values as people type them: addresses, URLs, sizes and durations."""
