"""GPUs and sensors whose readings a test controls."""
