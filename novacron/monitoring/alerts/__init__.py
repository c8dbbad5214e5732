"""Alerts for hosts without Prometheus: its rules, evaluated on the metrics of this node, and sent on."""
