"""Root-cause analysis of GPU slowdowns, and GPU failure risk."""
