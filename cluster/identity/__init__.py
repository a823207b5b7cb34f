"""Cluster PKI: certificates, invites, admission and operator records.

Validation rules are pure; callers supply parsed certificates, Unix time and a verifier.
"""
