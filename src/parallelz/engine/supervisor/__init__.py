"""The parent of a host's engines, which starts, limits and replaces them."""
