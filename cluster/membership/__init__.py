"""Which nodes belong to the cluster, from certificates, admissions and operator records. No I/O."""
