"""Alerting without Prometheus: evaluates its rules on this node's metrics and sends alerts."""
