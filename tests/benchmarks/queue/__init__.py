"""Benchmarks of the cluster's job queue.

One simulates a public trace of job submissions, and the others time real agents.
"""
