"""Predicts what a planned change of budgets would do, as documents that commands print."""
