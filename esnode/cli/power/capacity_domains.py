"""The budget that `esnode power capacity` assumes for a rack in a row or feed."""
