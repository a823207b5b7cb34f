"""The released entry point for `kubernetes://`; see `esnode.connection.kubectl`."""
