"""Text about jobs."""
