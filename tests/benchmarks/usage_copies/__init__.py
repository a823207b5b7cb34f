"""What the copies of usage cost, and how much of a dead node they save."""
