"""Joining a cluster, and the certificates, CA key and CRL that its nodes share."""
