"""Shows why work takes long: what engines do now, where time goes, and what ran when.

`stack_requests` asks engines for their stacks, which `stacks` and `profile` show. `past_run`
reads the history, and `trace` and `report` write it to files.
"""
