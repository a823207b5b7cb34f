"""The API's routes, one subject in each module."""
