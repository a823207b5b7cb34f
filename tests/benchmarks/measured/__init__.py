"""The benchmark on public recordings of GPU power."""
