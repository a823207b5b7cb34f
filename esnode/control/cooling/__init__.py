"""Detects overheating GPUs, lowers their power limits and evacuates their jobs."""
