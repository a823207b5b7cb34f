"""Local metrics history, and the persistent event timeline."""
