"""Keeps copies of each node's usage file on its peers, so that usage outlives its node.

A *holder* is a peer that stores such a copy. Only the node itself writes to its copy.
"""
