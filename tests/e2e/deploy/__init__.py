"""Tests the packages, Ansible playbook, Kubernetes manifests and monitoring files with the real
tools.
"""
