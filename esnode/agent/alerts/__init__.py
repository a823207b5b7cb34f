"""Delivers cluster alerts and jobs' notices. Imported only if a receiver is configured."""
