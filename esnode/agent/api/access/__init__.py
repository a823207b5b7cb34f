"""Applies the route table to requests, and records who changed what and who was refused."""
