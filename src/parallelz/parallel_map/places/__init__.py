"""The places where a map can run, with one module for each. `placement` chooses among them."""
