"""Records what a cached task uses, in worker processes and on threads.

Read `observing` first, and then `worker_observer`. `file_events` sees what a task opens,
`loaded_code` what it imports, and `variable_events` what it reads of the environment.
`filled_properties` and `leftovers` follow files into data that later tasks use.
`failed_requests` and `leaked_secrets` find results that must not be stored.
"""
