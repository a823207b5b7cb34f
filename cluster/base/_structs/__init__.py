"""The run-time implementation of `cluster.base.structs`."""
