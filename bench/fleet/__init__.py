"""Large clusters: many real nodes, and one real node under the load of many hosts."""
