"""Disposable machines: namespaces, systemd, QEMU and Wine."""
