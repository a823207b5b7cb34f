"""Tests that this version stays compatible with earlier releases.

They compare it with stored lists of each release's interfaces, and run rolling upgrades.
"""
