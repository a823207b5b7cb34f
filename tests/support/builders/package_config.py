"""The configuration of an agent that a package has installed."""

CONFIG = """\
hardware = "simulated:h100x2"
listen_address = "127.0.0.1:0"
cluster_bind = "127.0.0.1:0"
"""
