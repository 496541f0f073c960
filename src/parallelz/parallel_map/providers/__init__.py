"""The providers of the workers of a map, with one module for each. `destination` chooses among them."""
