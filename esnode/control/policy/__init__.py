"""Efficiency profiles: declarative policies, and power limits tuned by measurement."""
