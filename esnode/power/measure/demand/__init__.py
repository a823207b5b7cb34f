"""What each device would draw without its limit. No I/O."""
