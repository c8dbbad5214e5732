"""Exports metrics for Prometheus and traces for OpenTelemetry, and evaluates and sends alerts."""

from novacron.monitoring.component import Monitoring

__all__ = ["Monitoring"]
