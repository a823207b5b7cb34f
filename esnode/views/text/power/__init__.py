"""Text about budgets, draws and power limits."""
