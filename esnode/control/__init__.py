"""Automatic actions, behind guardrails and an audit log.

These are cooling, preemption, eviction, efficiency profiles (`policy`), actions through Slurm or
Kubernetes (`schedulers`), and the delivery of `alerts`.
"""
