"""The cluster PKI: the CA, certificate issuance, revocation, CA rotation, and joining."""
