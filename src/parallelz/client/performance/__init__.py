"""Shows why work takes long: what engines do now, where time goes, and what ran when.

`stacks` asks engines for their stacks, and `profile` samples them. `past_run` reads the
history, and `trace` and `report` write it to files.
"""
