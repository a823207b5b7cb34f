"""Local job management: specs, the journal, scheduling and process supervision."""
