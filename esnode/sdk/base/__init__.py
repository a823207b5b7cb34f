"""What every operation needs: keys, the operator log, plans, waiting and errors."""
