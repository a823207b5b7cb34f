"""Compatibility with the released version: frozen interfaces and rolling upgrades."""
