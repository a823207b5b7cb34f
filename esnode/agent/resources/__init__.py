"""Watches the disk space, inodes, memory and processes that jobs can use up."""
