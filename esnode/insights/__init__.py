"""What happened, and why: history, usage accounting and root causes."""
