"""What the node tells about itself: metrics, traces and alerts."""

from __future__ import annotations

from novacron.monitoring.component import Monitoring

__all__ = ["Monitoring"]
