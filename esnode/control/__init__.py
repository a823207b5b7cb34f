"""The local control plane: cooling, preemption and eviction, behind guardrails and an audit log."""
