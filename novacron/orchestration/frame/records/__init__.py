"""The cluster's records that several wings read."""
