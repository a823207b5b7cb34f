"""Step 4: the status documents, their grades, and the audit log."""
