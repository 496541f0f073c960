"""The providers of the workers of a map, one in each module. `destination` chooses one."""
