"""Job migration by transfer of a durable ownership token: a job never runs twice or is lost."""
