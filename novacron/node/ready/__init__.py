"""The post_init phase, in order: system health, startup metrics, discovery, jobs, ready signal."""
