"""Runs, queues and migrates jobs."""
