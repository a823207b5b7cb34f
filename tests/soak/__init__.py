"""Long-running tests with real processes, such as `python -m tests.soak.power` for rack power."""
