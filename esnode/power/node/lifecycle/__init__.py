"""What the controller does before a governor can run, or while none may."""
