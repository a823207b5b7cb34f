"""Commands for jobs, the queue and drains."""
