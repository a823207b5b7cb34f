"""Changes to budgets, slots, circuits and sites."""
