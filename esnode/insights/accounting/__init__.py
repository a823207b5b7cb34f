"""Records what each workload used, and reports it for the whole cluster."""
