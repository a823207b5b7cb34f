"""One module for each page: `read` fetches its documents, and `describe` fills its template."""
